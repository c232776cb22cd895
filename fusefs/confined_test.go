package fusefs

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

// U29: a mount of a subdirectory shows neither the present nor the past of anything else.
func TestSubdirectoryMount(t *testing.T) {
	whole := mount(t)
	whole.sh(t, `mkdir @snapshots/early; mkdir -p top/in/d outside moved; echo secret >top/secret
		echo old >top/in/d/f; echo private >moved/f; ln -s ../../secret top/in/d/up; ln -s ../d/f top/in/d/back
		mkdir @snapshots/s`)
	then := "@t=" + history.VersionName(hlc.FromTime(time.Now()))
	whole.sh(t, "echo new >top/in/d/f; echo public >moved/f; mv moved top/in; chmod 0 top")
	whole.unmount(t)
	root := whole.store.InoAt(t, "top/in")
	m := remount(t, whole.store, func(cfg *Config) { cfg.Root = root })
	m.upgrade(t)
	for script, want := range map[string]string{
		"ls":                         "d\nmoved",
		"echo x >g; cat g d/f; rm g": "x\nnew",
		"cat " + then + "/d/f d/f" + then + " @snapshots/s/d/f": "old\nold\nold",
		"cat d/" + then + "/back":                               "old",
		"ls @snapshots":                                         "s",
		"cat @history/d/*/f | tail -1":                          "new",
		"cat moved/@history/f/*":                                "public",
	} {
		if got := m.sh(t, script); got != want {
			t.Errorf("%s: %q, want %q", script, got, want)
		}
	}
	for _, script := range []string{
		"cat d/" + then + "/up", "cat " + then + "/d/up", "cat @snapshots/s/d/up", "cat @snapshots/s/top/secret",
		"cat moved/" + then + "/f", "cat moved/f" + then, "ls @snapshots/early", "ls .." + then,
		"rmdir @snapshots/s", "mv @snapshots/s @snapshots/t",
	} {
		if out, err := m.run(script); err == nil {
			t.Errorf("%s succeeded: %s", script, out)
		}
	}
	dir, err := os.Open(m.dir)
	must(t, err)
	defer dir.Close()
	outside := m.store.InoAt(t, "outside")
	inode, err := namespace.Stat(m.store.Rows(ids.Namespace), outside)
	must(t, err)
	id := dirID(outside, &inode)
	handle := binary.NativeEndian.AppendUint32(nil, uint32(id>>32))
	handle = binary.NativeEndian.AppendUint32(handle, uint32(id))
	const ino64Gen = 0x81 // FILEID_INO64_GEN
	fd, err := unix.OpenByHandleAt(int(dir.Fd()), unix.NewFileHandle(ino64Gen, append(handle, 0, 0, 0, 0)), 0)
	if err == nil {
		unix.Close(fd)
		t.Error("a file handle opened a directory outside the root")
	}
}

// U30: a read-only mount changes nothing, even if it is remounted for writing.
func TestReadOnlyMount(t *testing.T) {
	whole := mount(t)
	whole.sh(t, "mkdir d @snapshots/s; echo data >f")
	whole.unmount(t)
	whole.store.Drain() // the unmount has reported that f was closed
	whole.store.FailWith(func(sub ids.Subgroup, op []byte) errs.Kind {
		if sub != ids.Namespace || !locks.ChangesLocks(op) {
			t.Errorf("submitted %x to subgroup %d", op, sub)
		}
		return errs.OK
	})
	m := remount(t, whole.store, func(cfg *Config) { cfg.ReadOnly = true })
	if err := unix.Access(filepath.Join(m.dir, "f"), unix.W_OK); err != unix.EROFS {
		t.Errorf("access: %v", err)
	}
	must(t, unix.Mount("", m.dir, "", unix.MS_REMOUNT, ""))
	for _, script := range []string{
		"echo >f", "echo >>f", "echo >g", "rm f", "rmdir d", "mkdir e", "mv f g", "ln f g", "ln -s f g", "chmod 0 f",
		"touch f", "mkdir @snapshots/t", "rmdir @snapshots/s",
	} {
		if out, _ := m.run(script); !strings.Contains(out, "Read-only file system") {
			t.Errorf("%s: %q", script, out)
		}
	}
	if got := m.sh(t, "ls; flock f cat f"); got != "d\nf\ndata" {
		t.Errorf("read %q", got)
	}
	must(t, m.f.fs.Quiesce(t.Context()))
}

// U30: a node frees the space of removed files although its mount is read-only. No other node would,
// if this node is the first member.
func TestReadOnlyMountFreesSpace(t *testing.T) {
	store := vfstest.NewStore(t)
	ino := store.Orphan(t, "f")
	remount(t, store, func(cfg *Config) { cfg.ReadOnly = true })
	eventually(t, "the file is deleted", func() bool { return !store.HasContents(ino) && len(store.Orphans()) == 0 })
}
