package fusefs

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
)

// U24: each way of writing pages back works, and none keeps a handle or the mount in use.
func TestWriteback(t *testing.T) {
	for name, change := range map[string]func(*writeback){
		"sync_file_range": func(*writeback) {},
		"fdatasync":       func(w *writeback) { w.needsFsync = true },
		"invalidation": func(w *writeback) {
			w.openRoot = func() (int, bool, error) { return -1, false, unix.EACCES }
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := mount(t)
			m.f.writeback.exclusively(func() { change(m.f.writeback) })
			m.client(t, "^TestClientWriteback$")
			if syncs := m.store.Syncs.Load(); syncs != 0 {
				t.Errorf("writeback waited for the disks %d times", syncs)
			}
			eventually(t, "all handles are closed", func() bool { return m.Stats().Handles == 0 })
			m.unmount(t)
		})
	}
}

func TestClientWriteback(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	f, err := os.Create(filepath.Join(clientDir, "f"))
	must(t, err)
	defer f.Close()
	must(t, f.Truncate(int64(2*pageSize)))
	pages, err := unix.Mmap(int(f.Fd()), 0, 2*pageSize, unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	stored := func(off int) bool { // SEEK_DATA asks the server and leaves the page cache alone
		at, err := f.Seek(int64(off), unix.SEEK_DATA)
		return err == nil && at == int64(off)
	}
	must(t, unix.Flock(int(f.Fd()), unix.LOCK_EX))
	pages[0] = 1
	must(t, unix.Flock(int(f.Fd()), unix.LOCK_UN))
	if !stored(0) {
		t.Error("unlocking left a page dirty")
	}
	pages[pageSize] = 1
	eventually(t, "a dirty page is written back", func() bool { return stored(pageSize) })
	if _, err := os.Stat(fmt.Sprint(clientDir, "/", nodePrefix, cachedIno(t, f))); !os.IsNotExist(err) {
		t.Errorf("another process can use the server's name for the file: %v", err)
	}
}

// U25: twins (clean copies of cached pages) track writes and truncation, in bounded memory.
func TestTwins(t *testing.T) {
	const ino = ids.Ino(7)
	var tw twins
	h, size, page := &handle{n: &node{nodeKey: nodeKey{ino: ino}}}, int64(pageSize), make([]byte, pageSize)
	tw.track(ino)
	tw.set(ino, 0, bytes.Repeat([]byte("a"), pageSize+2))
	tw.applyWrite(fileWrite{h: h, off: size - 1, data: []byte("xy")}, 0)
	if !tw.get(ino, 0, page) || !bytes.HasSuffix(page, []byte("ax")) ||
		!tw.get(ino, size, page) || !bytes.HasPrefix(page, []byte("ya\x00")) {
		t.Error("a write across two pages is not in their twins")
	}
	tw.onApply(1, contents.Truncate{Ino: ino, Size: size + 1}.Encode())
	if !tw.get(ino, 0, page) || tw.get(ino, size, page) {
		t.Error("truncation must drop exactly the twin of the second page")
	}
	tw.set(ino, size, make([]byte, maxTwinBytes))
	if tw.get(ino, 0, page) || tw.lru.Len()*pageSize != maxTwinBytes {
		t.Error("the oldest twin was not evicted")
	}
	tw.untrack(ino)
	if tw.lru.Len() != 0 {
		t.Error("twins outlive their file")
	}
}
