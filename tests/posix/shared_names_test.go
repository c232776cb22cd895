package posix

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// pathOn returns the path of a name in the workspace on a node's mount.
func (w *workspace) pathOn(node int, name ...any) string {
	return filepath.Join(cluster.mount(node%mounts), w.dir, fmt.Sprint(name...))
}

func (w *workspace) require(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// Of the machines that claim a job by the same rename, exactly one succeeds.
func TestRenameHasOneWinner(t *testing.T) {
	w := newWorkspace(t, true)
	w.require(os.Mkdir(w.pathOn(0, "taken"), 0o755))
	for job := range 150 {
		target := []string{"taken/", "taken-"}[job%2]
		w.require(os.WriteFile(w.pathOn(job, job), nil, 0o644))
		results := make(chan error, 3)
		for node := range cap(results) {
			time.AfterFunc(time.Duration(node*job)*5*time.Microsecond, func() {
				results <- unix.Rename(w.pathOn(node, job), w.pathOn(node, target, job))
			})
		}
		got := []error{<-results, <-results, <-results}
		rest := slices.DeleteFunc(slices.Clone(got), func(err error) bool { return err == unix.ENOENT })
		if len(rest) != 1 || rest[0] != nil {
			t.Fatalf("the renames of job %d returned %v", job, got)
		}
	}
}

// readPage opens a directory and reads a few names at an offset, as an NFS server does.
func (w *workspace) readPage(dir string, offset int64) (names []string, next int64) {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	w.require(err)
	defer unix.Close(fd)
	_, err = unix.Seek(fd, offset, io.SeekStart)
	w.require(err)
	buf := make([]byte, 1024)
	n, err := unix.Getdents(fd, buf)
	w.require(err)
	_, _, names = unix.ParseDirent(buf[:n], -1, nil)
	next, err = unix.Seek(fd, 0, io.SeekCurrent)
	w.require(err)
	return names, next
}

// A listing that continues on another mount for each page has every name once, although the name at its offset is
// removed, other names are added, and somebody else lists the directory.
func TestResumedListing(t *testing.T) {
	w := newWorkspace(t, true)
	const files = 600
	for i := range files {
		w.require(unix.Mknod(w.pathOn(0, "file", i), unix.S_IFREG|0o644, 0))
	}
	seen := map[string]bool{}
	names, offset := w.readPage(w.pathOn(0), 0)
	for page := 1; len(names) > 0; page++ {
		for _, name := range names {
			if seen[name] {
				t.Fatalf("%s is listed twice", name)
			}
			seen[name] = true
		}
		w.require(os.Remove(w.pathOn(page+1, names[len(names)-1])))
		w.require(os.Mkdir(w.pathOn(page+1, "a", page), 0o755))
		w.require(os.Mkdir(w.pathOn(page+1, "b", page), 0o755))
		if all, err := os.ReadDir(w.pathOn(page)); len(all) != files+page {
			t.Fatalf("a new listing has %d names, want %d: %v", len(all), files+page, err)
		}
		names, offset = w.readPage(w.pathOn(page), offset)
	}
	for i := range files {
		if name := fmt.Sprint("file", i); !seen[name] {
			t.Errorf("%s is not listed", name)
		}
	}
}

// An overlay that was changed on one machine can be used on the next, whose kernel knows the lower files only by
// the handles that overlayfs has stored.
func TestOverlayMovesBetweenMachines(t *testing.T) {
	for _, lower := range []string{"image", "image/@snapshots/s", "image@t=s"} {
		w := newWorkspace(t, true)
		for _, dir := range []string{"image", "image/etc", "upper", "work"} {
			w.require(os.Mkdir(w.pathOn(0, dir), 0o755))
		}
		w.require(os.WriteFile(w.pathOn(0, "image/etc/conf"), []byte("0"), 0o644))
		w.require(os.Symlink("etc/conf", w.pathOn(0, "image/link")))
		w.require(os.Mkdir(w.pathOn(0, "image/@snapshots/s"), 0o755))
		for node := range 3 {
			w.useOverlay(node, lower)
		}
		w.require(os.Remove(w.pathOn(0, "image/@snapshots/s")))
	}
}

// useOverlay mounts the overlay on a node, expects the node's number in its file, and leaves the next number there.
func (w *workspace) useOverlay(node int, lower string) {
	merged := w.TempDir()
	w.require(unix.Mount("overlay", merged, "overlay", 0, fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s",
		w.pathOn(node, lower), w.pathOn(node, "upper"), w.pathOn(node, "work"))))
	defer func() { w.require(unix.Unmount(merged, unix.MNT_DETACH)) }()
	link := filepath.Join(merged, "link")
	for range 3 {
		if got, err := os.ReadFile(link); string(got) != fmt.Sprint(node) {
			w.Fatalf("over %s, mount %d reads %q, %v", lower, node, got, err)
		}
	}
	w.require(os.Lchown(link, node, node))
	w.require(os.WriteFile(link, fmt.Append(nil, node+1), 0o644))
}
