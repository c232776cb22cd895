package posix

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// statfs(2) reports the usage of the node's disk and the number of inodes in the filesystem.
func TestStatFS(t *testing.T) {
	w := newWorkspace(t, true)
	var disk, before, after unix.Statfs_t
	dir := filepath.Join(cluster.mount(0), w.dir)
	if err := unix.Statfs(cluster.dir, &disk); err != nil {
		t.Fatal(err)
	}
	if err := unix.Statfs(dir, &before); err != nil {
		t.Fatal(err)
	}
	used := func(st *unix.Statfs_t) float64 { return float64(st.Blocks-st.Bfree) * float64(st.Bsize) }
	// Other processes write to the disk too, and some space is reserved for the log.
	share := max(1, float64(*nodesFlag)/float64(*replicasFlag)) // every node counts the same disk
	tolerance := share * (4 << 30)
	if d := used(&before) - used(&disk); d < -tolerance || d > (share-1)*used(&disk)+tolerance {
		t.Errorf("mount reports %.0f bytes used, disk %.0f", used(&before), used(&disk))
	}
	avail := share * float64(disk.Bavail) * float64(disk.Bsize)
	if float64(before.Bavail)*float64(before.Bsize) > avail+tolerance {
		t.Errorf("%d blocks are free, more than the disk has", before.Bavail)
	}
	const files = 50
	for i := range files {
		if err := os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), nil, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if err := unix.Statfs(dir, &after); err != nil {
		t.Fatal(err)
	}
	was, is := before.Files-before.Ffree, after.Files-after.Ffree
	// Files deleted by other tests are reaped concurrently.
	if is+10_000 < was+files || is > was+files+10_000 || was > 1_000_000 {
		t.Errorf("%d inodes in use; was %d before creating %d files", is, was, files)
	}
}
