package posix

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// readByHandle opens h on a node's mount and returns the file's contents or the directory's
// listing.
func readByHandle(node int, h unix.FileHandle) (string, error) {
	mount, err := unix.Open(cluster.mount(node), unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	defer unix.Close(mount)
	fd, err := unix.OpenByHandleAt(mount, h, unix.O_RDONLY|unix.O_CLOEXEC)
	if err != nil {
		return "", err
	}
	f := os.NewFile(uintptr(fd), "handle")
	defer f.Close()
	if names, err := f.Readdirnames(-1); err == nil {
		return fmt.Sprint(names), nil
	}
	var text bytes.Buffer
	_, err = text.ReadFrom(f)
	return text.String(), err
}

// NFS export requires that a handle from name_to_handle_at(2) resolves on every mount, even if the
// kernel has never looked up the inode or the node has restarted. Once the file is deleted, the
// handle is stale everywhere.
func TestFileHandles(t *testing.T) {
	w := newWorkspace(t, true)
	w.shell(0, "mkdir -p deep/er; echo text > deep/er/f")
	wants := map[string]string{"deep/er/f": "text\n", "deep/er": "[f]", "deep": "[er]"}
	handles := map[string]unix.FileHandle{}
	for name := range wants {
		h, _, err := unix.NameToHandleAt(unix.AT_FDCWD, filepath.Join(cluster.mount(0), w.dir, name), 0)
		if err != nil {
			t.Fatal(err)
		}
		handles[name] = h
	}
	everyNode := func(when string) {
		t.Helper()
		for n := range mounts {
			for name, want := range wants {
				if got, err := readByHandle(n, handles[name]); err != nil || got != want {
					t.Errorf("%s, mount %d: read %s by handle = %q, %v; want %q", when, n+1, name, got, err, want)
				}
			}
		}
	}
	everyNode("initially")
	if err := cluster.dfs("dev", "restart", filepath.Join(cluster.dir, "c"), mountOwner(2)); err != nil {
		t.Fatal(err)
	}
	everyNode("after a restart of node 3")
	w.shell(1, "mv deep moved; rm moved/er/f; mkdir moved/again; touch moved/again/g; mv moved/again moved/er")
	wants["deep/er"], wants["deep"] = "[again]", "[er]"
	for n := range mounts { // another node's kernel may briefly keep the inode cached
		stale := func() bool { _, err := readByHandle(n, handles["deep/er/f"]); return errors.Is(err, unix.ESTALE) }
		waitFor(t, 10*time.Second, stale, func() string {
			return fmt.Sprintf("mount %d: handle of a deleted file is not stale", n+1)
		})
	}
	delete(wants, "deep/er/f")
	everyNode("after renames")
}

// A handle resolves on every mount as soon as the create has returned, although the creation is still
// queued in a burst.
func TestHandleOfQueuedFile(t *testing.T) {
	w := newWorkspace(t, true)
	for round := range 2 * (mounts - 1) {
		dir := filepath.Join(cluster.mount(0), w.dir, fmt.Sprint(round))
		err := os.Mkdir(dir, 0o755)
		for i := range 100 {
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), []byte("text"), 0o644))
		}
		last, want := filepath.Join(dir, "99"), "text"
		if round%2 == 1 {
			last, want = filepath.Join(dir, "sub"), "[]"
			err = errors.Join(err, os.Mkdir(last, 0o755))
		}
		h, _, failure := unix.NameToHandleAt(unix.AT_FDCWD, last, 0)
		if err := errors.Join(err, failure); err != nil {
			t.Fatal(err)
		}
		if got, err := readByHandle(1+round/2, h); err != nil || got != want {
			t.Errorf("read %s by handle = %q, %v; want %q", last, got, err, want)
		}
	}
}
