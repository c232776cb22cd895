package fusefs

import (
	"errors"
	"io"
	"os"
	"testing"
	"time"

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
	table.epoch = 1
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

// Each node of a directory that keeps moving has its own ID, whatever the inode number.
func TestDirectoryAliases(t *testing.T) {
	for width := range inoBits {
		ino := ids.Ino(2<<width - 1)
		inode := namespace.Inode{Btime: 50}
		seen := map[nodeID]bool{}
		for id := dirID(ino, &inode); len(seen) < 3*aliasMask; id = id.nextAlias() {
			if seen[id] || id.liveIno() != ino || id.leadsTo(&inode) != (len(seen) <= aliasMask) {
				t.Fatalf("alias %d of inode %d is %#x", len(seen), ino, id)
			}
			seen[id] = true
		}
	}
}

// U12: the namespace loses a directory and a file, and other inodes get their numbers before the mount dies. Neither
// an open directory, which stands for a bind mount, nor a file handle may lead to the new inodes.
func TestReusedInodeNumbers(t *testing.T) {
	m := mount(t)
	m.store.Run(t, "mkdir lost; mkdir lost/dir; write lost/file mine")
	lost, err := os.OpenRoot(m.dir + "/lost")
	must(t, err)
	defer lost.Close()
	handles := []unix.FileHandle{m.handleOf(t, "lost/dir"), m.handleOf(t, "lost/file")}
	rewound := vfstest.NewStore(t)
	rewound.Run(t, "mkdir new; mkdir new/dir; write new/file theirs")
	if rewound.InoAt(t, "new/file") != m.store.InoAt(t, "lost/file") {
		t.Fatal("the inode numbers differ")
	}

	h, err := m.Abandon()
	must(t, err)
	h.Orphan()
	cfg := m.cfg
	cfg.Store = rewound
	time.Sleep(OrphanDelay)
	m.Server, err = TakeOver(cfg, h)
	must(t, err)
	for _, when := range []string{"before", "after"} {
		if text, err := lost.ReadFile("file"); !errors.Is(err, unix.ESTALE) {
			t.Errorf("%s a lookup of the new directory, the lost directory shows %q: %v", when, text, err)
		}
		m.sh(t, "cat new/file")
	}
	must(t, lost.Close())
	m.unmount(t)

	other := remount(t, rewound)
	for _, handle := range handles {
		if _, path, err := other.openByHandle(t, handle, unix.O_RDONLY); !errors.Is(err, unix.ESTALE) {
			t.Errorf("the handle of a lost inode leads to %q: %v", path, err)
		}
	}
}

func TestOpenDirectorySurvivesFence(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir known")
	known, err := os.OpenRoot(m.dir + "/known")
	must(t, err)
	defer known.Close()
	h, err := m.Abandon()
	must(t, err)
	m.Server, err = TakeOver(m.cfg, h)
	must(t, err)
	must(t, known.Mkdir("inside", 0o700))
}

// U12: the kernel keeps a directory and a file of a snapshot through a crash, as it does for the lower
// layer of an overlay. Both work afterwards, although the kernel does not look them up again.
func TestSnapshotSurvivesCrash(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir d; echo old >d/f; echo old >d/g; mkdir @snapshots/s; echo new >d/f")
	dir, err := os.OpenRoot(m.dir + "/@snapshots/s/d")
	must(t, err)
	defer dir.Close()
	kept, err := dir.OpenFile("f", unix.O_PATH, 0)
	must(t, err)
	defer kept.Close()
	handle := m.handleOf(t, "@snapshots/s/d/f")
	h, err := m.Abandon()
	must(t, err)
	m.Server, err = TakeOver(m.cfg, h)
	must(t, err)

	file, _, err := m.openByHandle(t, handle, unix.O_RDONLY)
	must(t, err)
	if text, err := io.ReadAll(file); string(text) != "old\n" {
		t.Errorf("the handle reads %q: %v", text, err)
	}
	if text, err := dir.ReadFile("g"); string(text) != "old\n" {
		t.Errorf("the directory shows %q: %v", text, err)
	}
}
