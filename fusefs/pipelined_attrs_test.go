package fusefs

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// newFileOf creates a file and writes to it once, which gets the kernel's one-time checks done.
func newFileOf(t *testing.T, m *testMount, flags int) *os.File {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(m.dir, "new"), os.O_CREATE|os.O_EXCL|flags, 0o600)
	must(t, err)
	t.Cleanup(func() { f.Close() })
	if flags&syscall.O_ACCMODE != os.O_RDONLY {
		_, err = f.WriteString("first ")
		must(t, err)
		m.awaitWrites(t, f)
	}
	return f
}

// isPipelined reports whether a change to the attributes of f has been pipelined.
func isPipelined(t *testing.T, m *testMount, f *os.File) bool {
	return m.f.nodes.findLive(ids.Ino(stat(t, f.Name()).Ino)).file().AttrsPipelined()
}

// U32: the creator's changes return before they are delivered, and the next stat shows them.
func TestPipelinedAttrs(t *testing.T) {
	m := mount(t)
	f := newFileOf(t, m, os.O_RDWR)
	m.store.Hold(true)
	defer m.store.Hold(false)
	for _, s := range []string{"second ", "third ", "fourth"} {
		_, err := f.WriteString(s)
		must(t, err)
	}
	must(t, unix.Futimes(int(f.Fd()), []unix.Timeval{{Sec: 1000}, {Sec: 2000}}))
	must(t, f.Chown(12, 34))
	const text = "first second third fourth"
	var cached unix.Statx_t
	must(t, unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_BASIC_STATS, &cached))
	if cached.Size != uint64(len(text)) || cached.Uid != 12 {
		t.Errorf("the kernel was told size %d and owner %d, want %d and 12", cached.Size, cached.Uid, len(text))
	}
	m.store.Hold(false)
	m.awaitWrites(t, f)

	// A request reads the inode before it waits for the pending writes.
	n := m.f.nodes.findLive(ids.Ino(cached.Ino))
	inode, err := namespace.Stat(m.store.Rows(ids.Namespace), n.Ino)
	must(t, err)
	must(t, f.Chmod(0o751))
	attr, err := m.f.fs.Attr(index.NewScope(t.Context()), n.file(), &inode)
	must(t, err)
	if attr.Mode&0o777 != 0o751 {
		t.Errorf("a concurrent request reports mode %o, want 751", attr.Mode&0o777)
	}

	must(t, f.Close())
	st := stat(t, f.Name())
	if st.Mode&0o777 != 0o751 || st.Uid != 12 || st.Gid != 34 || st.Mtim.Sec != 2000 || read(t, f.Name()) != text {
		t.Errorf("after close: %+v", st)
	}
}

// U7, U32: close reports the failure of a pipelined change.
func TestPipelinedAttrsFailAtClose(t *testing.T) {
	m := mount(t)
	f := newFileOf(t, m, os.O_WRONLY)
	m.store.FailWith(func(ids.Subgroup, []byte) errs.Kind { return errs.NotPermitted })
	must(t, f.Chmod(0o644))
	wantErrno(t, "close", f.Close(), syscall.EPERM)
	m.store.FailWith(nil)
}

func TestAttrsThatAreNotPipelined(t *testing.T) {
	for name, c := range map[string]struct {
		flags   int
		strict  bool
		mode    uint32
		prepare func(f *os.File) error
	}{
		"read-only": {flags: os.O_RDONLY},
		"O_SYNC":    {flags: os.O_WRONLY | os.O_SYNC},
		"strict":    {flags: os.O_WRONLY, strict: true},
		"setuid":    {flags: os.O_WRONLY, mode: unix.S_ISUID},
		"xattr": {flags: os.O_WRONLY, prepare: func(f *os.File) error {
			return unix.Fsetxattr(int(f.Fd()), "user.a", []byte("b"), 0)
		}},
		"closed": {flags: os.O_WRONLY, prepare: func(f *os.File) error {
			fd, err := unix.Dup(int(f.Fd())) // closing it sends FLUSH, but no RELEASE
			if err != nil {
				return err
			}
			return unix.Close(fd)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			m := mount(t, func(cfg *Config) { cfg.Strict = c.strict })
			f := newFileOf(t, m, c.flags)
			if c.prepare != nil {
				must(t, c.prepare(f))
			}
			must(t, unix.Chmod(f.Name(), 0o750|c.mode))
			if isPipelined(t, m, f) {
				t.Error("U32: the change was pipelined")
			}
		})
	}
}
