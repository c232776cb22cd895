package fusefs

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/kcache"
)

// U24: each way of writing pages out works, and none keeps a handle or the mount in use.
func TestPageOut(t *testing.T) {
	for name, change := range map[string]func(kcache.Probe){
		"sync_file_range": func(kcache.Probe) {},
		"fdatasync":       kcache.Probe.PageOutByFsync,
		"invalidation":    kcache.Probe.PageOutByInvalidation,
	} {
		t.Run(name, func(t *testing.T) {
			m := mount(t)
			change(m.f.cache.Probe())
			m.client(t, "^TestClientPageOut$")
			if syncs := m.store.Syncs.Load(); syncs != 0 {
				t.Errorf("page-out waited for the disks %d times", syncs)
			}
			eventually(t, "all handles are closed", func() bool { return m.Stats().Handles == 0 })
			m.unmount(t)
		})
	}
}

func TestClientPageOut(t *testing.T) {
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
	eventually(t, "a dirty page is written out", func() bool { return stored(pageSize) })
	if _, err := os.Stat(fmt.Sprint(clientDir, "/@v=node-", cachedIno(t, f))); !os.IsNotExist(err) {
		t.Errorf("another process can use the server's name for the file: %v", err)
	}
}
