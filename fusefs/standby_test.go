package fusefs

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// U35: only the files that the kernel has kept from an earlier epoch get new IDs, and they keep those IDs.
func TestFileIDsInNewEpoch(t *testing.T) {
	const unused, cached, closing = 10, 11, 12
	inKernel := map[uint64]bool{cached: true}
	table := newNodeTable(1)
	table.epochs = []int64{100}
	table.kernelHas = func(id uint64) bool { return inKernel[id] }
	table.noteOrphan(closing)
	for _, when := range []string{"at first", "after the eviction"} {
		for _, id := range []nodeID{unused, cached, closing} {
			if got := table.fileID(id.liveIno()); (got == id) != (id == unused) {
				t.Errorf("%s: inode %d gets the ID %#x", when, id, got)
			}
		}
		clear(inKernel)
	}
	if table.refFile(cached) != nil || table.refFile(table.epochID(cached)) == nil {
		t.Error("only the new ID of a file may resolve")
	}
}

// A directory keeps its ID in later epochs. A younger directory with the same inode number gets a higher ID.
func TestDirectoryIDsInNewEpoch(t *testing.T) {
	table := newNodeTable(1)
	first := table.dirID(7, 50)
	table.epochs = []int64{100}
	second := table.dirID(7, 150)
	table.epochs = []int64{100, 200}
	if table.dirID(7, 50) != first || table.dirID(7, 150) != second {
		t.Error("a directory has changed its ID")
	}
	if third := table.dirID(7, 250); first >= second || second >= third {
		t.Errorf("the IDs are %#x, %#x and %#x", first, second, third)
	}
}

// Another mount may reuse the inode number of a lost directory before this mount learns that it is fenced. So the old IDs
// lead only to the directories that this mount could have known.
func TestEpochAfterFence(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir known")
	known, err := os.OpenRoot(m.dir + "/known")
	must(t, err)
	defer known.Close()
	mkdir := namespace.Create{Parent: ids.RootIno, Name: "later", Mode: unix.S_IFDIR | 0o755, Exclusive: true}
	m.store.MustFrom(vfstest.Other, ids.Namespace, mkdir.Encode(), nil)
	h, err := m.Abandon()
	must(t, err)
	m.Server, err = TakeOver(m.cfg, h)
	must(t, err)

	must(t, known.Mkdir("inside", 0o700))
	var later unix.Stat_t
	must(t, unix.Stat(m.dir+"/later", &later))
	if _, err := m.f.node(later.Ino); err == nil {
		t.Error("an ID of the first epoch leads to a directory that the kernel has not seen in that epoch")
	}
}
