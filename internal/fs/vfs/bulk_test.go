package vfs

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/leaf/ids"
)

// shelfStore has four groups on different disks. Inode i is in shard i and group i.
type shelfStore struct {
	Store
	oneDisk bool
}

func (shelfStore) PreferredShards() []ids.Subgroup           { return []ids.Subgroup{1} }
func (shelfStore) DataShard(ino ids.Ino) ids.Subgroup        { return ids.Subgroup(ino) }
func (shelfStore) Locate(sub ids.Subgroup) (ids.Group, bool) { return ids.Group(sub), false }

func (s shelfStore) SpareShards() [][]ids.Subgroup {
	if s.oneDisk {
		return nil
	}
	return [][]ids.Subgroup{{2}, {3}, {4}}
}

// createOn returns the handle of a file that a thread creates.
func createOn(fs *FS, thread uint32) *Handle {
	caller := &Caller{from: &Callers{}}
	caller.Thread = thread
	h := &Handle{File: &File{Ino: ids.Ino(fs.spreadShards(caller)[0])}}
	fs.noteCreated(h)
	return h
}

func writeOf(fs *FS, h *Handle, bytes int64) bool {
	return fs.noteGrowth(h, bytes, bytes >= bulkWrite)
}

// Only files that get large writes at the same time are spread over the disks, and only they are written in parallel.
func TestBulkFilesAreSpread(t *testing.T) {
	for name, c := range map[string]struct {
		store    shelfStore
		bytes    int64
		want     []ids.Ino
		parallel bool
		delay    time.Duration // of the last creation, at most
	}{
		"large writes": {shelfStore{}, 1 << 20, []ids.Ino{1, 1, 2, 3, 4}, true, 4 * time.Millisecond},
		"small writes": {shelfStore{}, 4 << 10, []ids.Ino{1, 1, 1, 1, 1}, false, time.Millisecond},
		"no writes":    {shelfStore{}, 0, []ids.Ino{1, 1, 1, 1, 1}, false, firstWriteWait},
		"one disk":     {shelfStore{oneDisk: true}, 1 << 20, []ids.Ino{1, 1, 1, 1, 1}, false, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			fs, began := &FS{store: c.store}, time.Now()
			handles, groups := make([]*Handle, len(c.want)), make([]ids.Ino, len(c.want))
			var programs sync.WaitGroup
			for i := range handles {
				programs.Go(func() {
					handles[i] = createOn(fs, uint32(i+1))
					if groups[i] = handles[i].File.Ino; time.Since(began) > c.delay {
						t.Errorf("%s: a creation took %v", name, time.Since(began))
					}
					if time.Sleep(time.Millisecond); c.bytes > 0 {
						writeOf(fs, handles[i], c.bytes)
					}
				})
			}
			programs.Wait()
			if slices.Sort(groups); !slices.Equal(groups, c.want) || writeOf(fs, handles[0], c.bytes) != c.parallel {
				t.Errorf("%s: the files are in the groups %v", name, groups)
			}
			if time.Sleep(2 * bulkIdle); writeOf(fs, handles[0], c.bytes) {
				t.Errorf("%s: a lone bulk file is written in parallel", name)
			}
		})
	}
}

// Files that are written one after another stay in one group, unless they are large.
func TestSuccessiveFiles(t *testing.T) {
	for bytes, want := range map[int64]ids.Ino{1 << 20: 1, largeFile: 2} {
		synctest.Test(t, func(t *testing.T) {
			fs := &FS{store: shelfStore{}}
			first := createOn(fs, 1)
			writeOf(fs, first, bytes)
			fs.bulkFiles.noteClose(first)
			if next := createOn(fs, 1); next.File.Ino != want || writeOf(fs, next, bytes) {
				t.Errorf("after %d bytes, the next file is in group %d, or written in parallel", bytes, next.File.Ino)
			}
		})
	}
}

// Beside a bulk file, a creation waits for no other, although busy disks delay the first writes.
func TestCreationsBesideBulkFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs, began := &FS{store: shelfStore{}}, time.Now()
		writeOf(fs, createOn(fs, 1), 1<<20)
		var groups []ids.Ino
		for thread := range uint32(3) {
			groups = append(groups, createOn(fs, thread+2).File.Ino)
		}
		if !slices.Equal(groups, []ids.Ino{2, 3, 4}) || time.Since(began) > 0 {
			t.Errorf("after %v, the files are in the groups %v", time.Since(began), groups)
		}
		for range 10 * maxBulkFiles {
			createOn(fs, 2)
		}
		if len(fs.bulkFiles.active) != 1 {
			t.Errorf("after many empty files, there are %d bulk files", len(fs.bulkFiles.active))
		}
	})
}
