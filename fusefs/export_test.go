package fusefs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// handleOf returns the result of name_to_handle_at(2) for name.
func (m *testMount) handleOf(t *testing.T, name string) unix.FileHandle {
	t.Helper()
	h, _, err := unix.NameToHandleAt(unix.AT_FDCWD, filepath.Join(m.dir, name), 0)
	must(t, err)
	return h
}

// openByHandle opens h and returns the file with the path that the kernel reports for it.
func (m *testMount) openByHandle(t *testing.T, h unix.FileHandle, flags int) (f *os.File, path string, err error) {
	t.Helper()
	root, err := unix.Open(m.dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	must(t, err)
	defer unix.Close(root)
	fd, err := unix.OpenByHandleAt(root, h, flags)
	if err != nil {
		return nil, "", err
	}
	f = os.NewFile(uintptr(fd), "handle")
	t.Cleanup(func() { _ = f.Close() })
	path, err = os.Readlink(fmt.Sprintf("/proc/self/fd/%d", fd))
	must(t, err)
	return f, path, nil
}

// U12: a file handle resolves on a new mount with empty caches, and a directory is reconnected to
// its path. The handle becomes stale once the inode is deleted.
func TestFileHandles(t *testing.T) {
	m := mount(t)
	m.sh(t, `mkdir -p a/b/c; echo text >a/b/f; echo top >g`)
	file, top, dir := m.handleOf(t, "a/b/f"), m.handleOf(t, "g"), m.handleOf(t, "a/b/c")
	m.unmount(t) // the next mount shares only the store
	other := remount(t, m.store)
	for h, want := range map[*unix.FileHandle]string{&file: "text\n", &top: "top\n"} {
		f, _, err := other.openByHandle(t, *h, unix.O_RDWR)
		if err != nil {
			t.Fatalf("U12: open by handle: %v", err)
		}
		var buf [20]byte
		if n, _ := f.ReadAt(buf[:], 0); string(buf[:n]) != want {
			t.Errorf("U12: read by handle = %q, want %q", buf[:n], want)
		}
		_, err = f.WriteAt([]byte("T"), 0)
		must(t, err)
		must(t, f.Close())
	}
	if got := read(t, filepath.Join(other.dir, "a/b/f")); got != "Text\n" {
		t.Errorf("U12: contents after a write by handle = %q", got)
	}
	d, path, err := other.openByHandle(t, dir, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil || path != filepath.Join(other.dir, "a/b/c") {
		t.Fatalf("U12: path of the directory handle = %q, %v", path, err)
	}
	must(t, unix.Mkdirat(int(d.Fd()), "below", 0o755))
	if stat(t, filepath.Join(other.dir, "a/b/c/below")).Mode&unix.S_IFMT != unix.S_IFDIR {
		t.Error("U12: mkdirat through a handle did not create the directory")
	}
	other.sh(t, "rm a/b/f")
	other.awaitOrphans(t, 0)
	if _, _, err := other.openByHandle(t, file, unix.O_RDONLY); !errors.Is(err, unix.ESTALE) {
		t.Errorf("U12: open a deleted file by handle: %v, want ESTALE", err)
	}
}

// U11, U12: a directory that another node moves gets a new node ID. Handles with either ID resolve
// to its current path.
func TestFileHandlesOfMovedDirectories(t *testing.T) {
	m := mount(t)
	m.sh(t, `mkdir -p from/d to; echo text >from/d/f`)
	m.stopWorkers() // keep the rename follower from moving the directory first
	m.workers.Wait()
	before := m.handleOf(t, "from/d")
	root := ids.RootIno
	from, to := ids.Ino(stat(t, filepath.Join(m.dir, "from")).Ino), ids.Ino(stat(t, filepath.Join(m.dir, "to")).Ino)
	held, err := os.Open(filepath.Join(m.dir, "from/d")) // pins the old dentry
	must(t, err)
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Rename{
		OldParent: from, OldName: "d", NewParent: to, NewName: "e",
	}.Encode())
	after := m.handleOf(t, "to/e")
	if string(before.Bytes()) == string(after.Bytes()) {
		t.Fatal("U11: the moved directory kept its node ID")
	}
	must(t, held.Close())
	m.unmount(t)
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Rename{
		OldParent: root, OldName: "to", NewParent: root, NewName: "then",
	}.Encode())
	for what, h := range map[string]unix.FileHandle{"first": before, "second": after} {
		other := remount(t, m.store)
		_, path, err := other.openByHandle(t, h, unix.O_RDONLY|unix.O_DIRECTORY)
		if err != nil || path != filepath.Join(other.dir, "then/e") {
			t.Errorf("U12: path of the %s handle = %q, %v", what, path, err)
		} else if got := read(t, filepath.Join(path, "f")); got != "text\n" {
			t.Errorf("U12: file in the moved directory contains %q", got)
		}
	}
}

// U12: handles in snapshots outlast the mount, whichever name has led there, and keep their timestamp.
func TestFileHandlesInSnapshots(t *testing.T) {
	m := mount(t)
	m.sh(t, `mkdir -p a/b/c; echo old >a/b/c/f; ln a/b/c/f a/link; mkdir @snapshots/s a/@snapshots/own
		rm -r a/b a/link; mkdir a/b`)
	dirs, files := map[string]unix.FileHandle{}, map[string]unix.FileHandle{}
	for _, dir := range []string{
		"@snapshots/s/a/b/c", "@t=s/a/b/c", "a@t=s/b/c", "a/b/@t=s/c", "a/b/c@t=own", "a/@snapshots/own/b/c",
	} {
		dirs[dir], files[dir+"/f"] = m.handleOf(t, dir), m.handleOf(t, dir+"/f")
	}
	for _, dir := range []string{"@snapshots", "@snapshots/s", "a/@snapshots/own"} {
		dirs[dir] = m.handleOf(t, dir)
	}
	for _, file := range []string{"a/link@t=s", "@t=s/a/link"} {
		files[file] = m.handleOf(t, file)
	}
	restart := func() {
		m.unmount(t)
		m.store.SetIncarnation(m.store.Incarnation() + 1)
		m = remount(t, m.store)
	}
	check := func(when string, handles map[string]unix.FileHandle, want error) {
		for name, h := range handles {
			f, path, err := m.openByHandle(t, h, unix.O_RDONLY)
			if err != want {
				t.Errorf("%s, open %s: %v, want %v", when, name, err, want)
			}
			if err != nil {
				continue
			}
			text, _ := io.ReadAll(f)
			if _, dir := dirs[name]; dir && path != filepath.Join(m.dir, name) || !dir && string(text) != "old\n" {
				t.Errorf("%s, %s is at %s and has %q", when, name, path, text)
			}
			must(t, f.Close())
		}
	}
	restart()
	check("after a restart", files, nil)
	check("after a restart", dirs, nil)
	if got := m.sh(t, "ls -A . a | xargs"); got != ".: a a: b" {
		t.Errorf("listings after the directories were reconnected: %s", got)
	}

	m.sh(t, "mv @snapshots/s @snapshots/t; mkdir a/b/c; echo new >a/b/c/f; mkdir @snapshots/s")
	files["renamed"] = m.handleOf(t, "@snapshots/t/a/b/c/f")
	restart()
	check("after a rename", files, nil)
	m.upgrade(t)
	check("after an upgrade", files, nil)

	files["same inode"] = m.handleOf(t, "@snapshots/s/a/b/c/f")
	m.sh(t, "rmdir @snapshots/? a/@snapshots/own; mkdir @snapshots/s @snapshots/t a/@snapshots/own")
	restart()
	check("after the names were reused", files, unix.ESTALE)
}

// U12: a mount of a subdirectory finds the snapshot of a deleted file too.
func TestFileHandleInSnapshotOfConfinedMount(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -p top/a/b; touch top/a/b/f; mkdir top/a/@snapshots/s; mv top/a/b/f top; rm -r top/f top/a/b")
	restart := func() {
		m.unmount(t)
		m = remount(t, m.store, func(cfg *Config) { cfg.Root = m.store.InoAt(t, "top") })
	}
	restart()
	h := m.handleOf(t, "a/@snapshots/s/b/f")
	restart()
	_, _, err := m.openByHandle(t, h, unix.O_RDONLY)
	must(t, err)
}

// U12: a rename of a snapshot changes no handle, whatever the kernel still has of it.
func TestFileHandlesInRenamedSnapshot(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -p a/b/c; mkdir @snapshots/all a/@snapshots/own; rm -r a/b")
	m.store.ExpireHistory()
	m.store.GC()
	handles := map[string]unix.FileHandle{}
	for _, top := range []string{"@snapshots/all%s/a", "a@t=all%s", "a/@snapshots/own%s", "a/@t=own%s"} {
		dir := fmt.Sprintf(top+"/b", "")
		handles[top+"/b/c"] = m.handleOf(t, dir+"/c")
		held, err := os.Open(filepath.Join(m.dir, dir))
		must(t, err)
		defer held.Close()
		_, err = held.Readdirnames(-1) // the kernel keeps the listing
		must(t, err)
	}
	m.sh(t, "for s in @snapshots/all a/@snapshots/own; do mv $s ${s}2; mkdir $s; done")
	m.sh(t, "mount -i -o remount $PWD") // evicts what is not in use
	for path, h := range handles {
		path = fmt.Sprintf(path, "2")
		if _, _, err := m.openByHandle(t, h, unix.O_RDONLY); err != nil {
			t.Errorf("open %s: %v", path, err)
		}
		if now := m.handleOf(t, path); !bytes.Equal(now.Bytes(), h.Bytes()) {
			t.Errorf("the handle of %s has changed from %x to %x", path, h.Bytes(), now.Bytes())
		}
	}
	m.expect(t, "", "cd a/@snapshots/own2/b; mv ../../own{2,3}; ls ../../own3; /bin/pwd",
		"b\n"+m.dir+"/a/@snapshots/own3/b")
}

func TestLastingIDsHoldAnyInode(t *testing.T) {
	for width := range inoBits {
		key := history.Node{Kind: history.SnapshotsDir, Ino: 2<<width - 1}
		id, _ := lastingID(key)
		hash, _ := key.Fingerprint()
		if id.hashedIno() != key.Ino || byte(id) != byte(hash) {
			t.Errorf("the ID %#x of inode %d has the inode %d; the hash is %#x", id, key.Ino, id.hashedIno(), hash)
		}
	}
}

// U12: forged handles, and historical handles from an earlier incarnation, are stale.
func TestForgedFileHandles(t *testing.T) {
	m := mount(t)
	m.sh(t, "echo text >f; mkdir d")
	then := m.timestamp()
	past, file, dir := m.handleOf(t, "f@t="+then), m.handleOf(t, "f"), m.handleOf(t, "d")
	m.unmount(t)
	m.store.SetIncarnation(m.store.Incarnation() + 1)
	other := remount(t, m.store)
	other.sh(t, "cat f@t="+then) // reuses the first historical node ID
	forged := func(h unix.FileHandle, change func(b []byte)) unix.FileHandle {
		b := append([]byte(nil), h.Bytes()...)
		change(b)
		return unix.NewFileHandle(h.Type(), b)
	}
	// A handle holds the high and low halves of the node ID, followed by the generation.
	second := func(b []byte) { b[2]++ }
	unknown := func(b []byte) { b[6]++ }
	generation := func(b []byte) { b[8]++ }
	for what, h := range map[string]unix.FileHandle{
		"old historical node": past, "alias ID of a file": forged(file, second), "unknown inode": forged(file, unknown),
		"wrong generation": forged(dir, generation), "0": forged(dir, func(b []byte) { clear(b) }),
	} {
		if f, _, err := other.openByHandle(t, h, unix.O_RDONLY); !errors.Is(err, unix.ESTALE) {
			t.Errorf("U12: open by handle (%s) = %v, %v; want ESTALE", what, f, err)
		}
	}
}

// U12: the handle of a file resolves on another mount while the file's creation is still queued.
func TestHandleOfQueuedFile(t *testing.T) {
	d := newSharedDir(t, vfstest.New(t, vfstest.Config{Remote: true, WriteBack: true}))
	must(t, os.Mkdir(d.path(d.here, "sub"), 0o755)) // the other mount's open of the root would recall its queue
	var name string
	for i := 0; name == "" || d.here.store.Leases().IsDrained(); i++ {
		name = fmt.Sprint("sub/", i)
		write(t, d.path(d.here, name), "text")
	}
	f, _, err := d.there.openByHandle(t, d.here.handleOf(t, name), unix.O_RDONLY)
	must(t, err)
	d.there.wantContents(t, f, "text")
}
