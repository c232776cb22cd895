package fusefs

import (
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// heldRead is a read(2) of a file that contains "old". Its READ has chosen a state, but has no reply yet.
type heldRead struct {
	*testMount
	file *os.File
	n    *node
	// finish lets the read end, and returns its result.
	finish func() (string, error)
}

func holdRead(t *testing.T) *heldRead {
	m := mount(t)
	m.store.NoReadLease.Store(true) // or the mount takes back the warranty of each LOOKUP, which also voids its size
	f := m.openFile(t, "f", os.O_RDWR)
	_, err := f.WriteString("old")
	must(t, err)
	must(t, f.Sync())
	n := m.f.nodes.findLive(ids.Ino(cachedIno(t, f)))
	must(t, m.conn.InvalidatePages(uint64(n.id), 0, 0))

	waiting, release := make(chan struct{}), make(chan struct{})
	hold := sync.OnceFunc(func() { close(waiting); <-release })
	m.store.OnRead.Store(&hold)
	buf, length := make([]byte, 100), 0
	done := inBackground(func() { length, err = unix.Pread(int(f.Fd()), buf, 0) })
	<-waiting
	finish := sync.OnceValues(func() (string, error) {
		close(release)
		<-done
		return string(buf[:max(length, 0)]), err
	})
	t.Cleanup(func() { finish() })
	return &heldRead{m, f, n, finish}
}

func (r *heldRead) appendFrom(origin ids.NodeID) {
	r.store.MustFrom(origin, r.store.DataShard(r.n.Ino), contents.Append{Ino: r.n.Ino}.Encode(), []byte("+new"))
}

// No reply makes the kernel's size grow while it may still get a page that ends at the old size.
func TestSizeWaitsForPaddedPage(t *testing.T) {
	for name, call := range map[string]func(*heldRead) error{
		"chmod": func(r *heldRead) error { return r.file.Chmod(0o600) },
		"touch": func(r *heldRead) error { return os.Chtimes(r.file.Name(), time.Unix(1, 0), time.Unix(1, 0)) },
		"link":  func(r *heldRead) error { return os.Link(r.file.Name(), r.file.Name()+"2") },
		"stat":  func(r *heldRead) error { _, err := os.Stat(r.file.Name()); return err },
		"revalidation": func(r *heldRead) error {
			_, done := r.f.cache.Probe().Revalidate(&r.n.cached)
			<-done
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := holdRead(t)
			if name == "revalidation" {
				r.appendFrom(vfstest.Self) // so that no invalidation comes first
			} else {
				r.appendFrom(vfstest.Other)
			}
			var err error
			called := inBackground(func() { err = call(r) })
			time.Sleep(300 * time.Millisecond) // the call waits for the page in any case, and nothing signals that
			var st unix.Statx_t
			must(t, unix.Statx(int(r.file.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &st))
			if st.Size != 3 {
				t.Errorf("the kernel has the size %d, and is about to get a page with 3 bytes", st.Size)
			}
			r.finish()
			<-called
			must(t, err)
			r.wantContents(t, r.file, "old+new")
		})
	}
}

// A read that overlaps a remote truncation gets the earlier contents, even of a file that is being written here.
func TestReadOverlapsTruncation(t *testing.T) {
	for _, later := range []string{"", "+new"} {
		r := holdRead(t)
		revalidation := r.f.cache.Probe().InvalidateMu(&r.n.cached)
		must(t, revalidation.Lock(t.Context()))
		r.store.TruncateRemotely(r.n.Ino, 0)
		if later != "" {
			r.appendFrom(vfstest.Self)
		}
		if got, err := r.finish(); got != "old" || err != nil {
			t.Errorf("before %q: read %q, %v", later, got, err)
		}
		revalidation.Unlock()
		r.awaitInvalidation(t, r.file)
		r.wantContents(t, r.file, later)
	}
}

// A file that has had a chmod(2) still grows if the revalidator cannot open it.
func TestGrowthAfterLazyUnmount(t *testing.T) {
	r := holdRead(t)
	r.finish()
	must(t, r.file.Chmod(0o600))
	must(t, unix.Unmount(r.dir, unix.MNT_DETACH))
	r.appendFrom(vfstest.Other)
	buf := make([]byte, 100)
	if length, err := unix.Pread(int(r.file.Fd()), buf, 0); length != len("old+new") {
		t.Errorf("read %d bytes, %v", length, err)
	}
}

// The kernel gets a new mode although a remote write makes it ignore replies.
func TestModeArrivesWithRemoteWrite(t *testing.T) {
	for _, flags := range []uintptr{0, unix.MS_RDONLY} {
		m := mount(t)
		m.sh(t, "printf old >f")
		must(t, unix.Mount("", m.dir, "", unix.MS_REMOUNT|unix.MS_BIND|flags, ""))
		f := m.openFile(t, "f", os.O_RDONLY)
		m.wantContents(t, f, "old")
		ino := ids.Ino(cachedIno(t, f))
		m.store.MustFrom(vfstest.Other, ids.Namespace,
			namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o400}.Encode())
		m.store.MustFrom(vfstest.Other, m.store.DataShard(ino), contents.Append{Ino: ino}.Encode(), []byte("+new"))
		_, err := f.Stat()
		must(t, err)
		var st unix.Statx_t
		must(t, unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_MODE, &st))
		if st.Mode&0o777 != 0o400 {
			t.Errorf("mount flags %#x: the kernel checks access against the mode %#o", flags, st.Mode)
		}
	}
}

// The kernel gets a new mode after an append whose size it is not known to have, with and without root.
func TestModeArrivesAfterAppend(t *testing.T) {
	for _, byName := range []bool{false, true} {
		m := mount(t)
		if byName {
			m.f.cache.Probe().RevalidateByName()
		}
		m.sh(t, "printf old >f")
		f := m.openFile(t, "f", os.O_RDWR)
		log := m.openFile(t, "f", os.O_WRONLY|os.O_APPEND)
		ino := ids.Ino(cachedIno(t, f))
		for i, mode := range []uint32{0o400, 0o440, 0o444, 0o404} {
			_, err := log.WriteString("line")
			must(t, err)
			if i%2 == 1 {
				must(t, f.Truncate(1))
			}
			m.store.MustFrom(vfstest.Other, ids.Namespace,
				namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: mode}.Encode())
			var st unix.Statx_t
			for _, flags := range []int{unix.AT_STATX_FORCE_SYNC, unix.AT_STATX_DONT_SYNC} {
				must(t, unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH|flags, unix.STATX_MODE, &st))
			}
			if uint32(st.Mode)&0o777 != mode {
				t.Errorf("by name: %v; the kernel checks access against the mode %#o, want %#o", byName, st.Mode, mode)
			}
		}
	}
}
