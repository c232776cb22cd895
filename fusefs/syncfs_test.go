package fusefs

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/kernel"
	"dfs/internal/linux/mountpoint"
)

// These tests never call sync(2), which would wait for the mounts of all other tests.

// syncer returns a function that calls syncfs(2) on the mount.
func (m *testMount) syncer(t *testing.T) func() error {
	t.Helper()
	m.need(t, kernel.Sync)
	root, err := os.Open(m.dir)
	must(t, err)
	t.Cleanup(func() { root.Close() })
	return func() error { return unix.Syncfs(int(root.Fd())) }
}

// syncfs(2) waits for the writes to files that are still open, also for those that are being merged.
func TestSyncfsCoversOpenFiles(t *testing.T) {
	m := mount(t)
	syncfs := m.syncer(t)
	f := m.openFile(t, "file", os.O_WRONLY)
	m.store.Hold(true)
	for range 10 {
		_, err := f.WriteString("data")
		must(t, err)
	}
	before := m.store.Syncs.Load()
	result := make(chan error, 1)
	go func() { result <- syncfs() }()
	eventually(t, "syncfs waits for the store", func() bool { return m.store.Syncs.Load() > before || len(result) > 0 })
	if len(result) > 0 {
		t.Error("syncfs has returned before the writes were delivered")
	}
	m.store.Hold(false)
	must(t, <-result)
	if !m.f.handles.files()[0].file().Idle() {
		t.Error("writes are pending after syncfs")
	}
}

// syncfs(2) leaves no page of a mapping behind, also if there are enough to congest the mount.
func TestSyncfsCoversMappings(t *testing.T) {
	if clientDir == "" {
		m := mount(t)
		m.syncer(t)
		m.client(t, "^TestSyncfsCoversMappings$")
		return
	}
	const files, size = 4, 2 << 20
	var all []*os.File
	for i := range files {
		f, err := os.Create(filepath.Join(clientDir, fmt.Sprint(i)))
		must(t, err)
		must(t, f.Truncate(size))
		mapped, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		must(t, err)
		for at := 0; at < size; at += 2 * pageSize { // one WRITE for each page
			mapped[at] = 1
		}
		all = append(all, f)
	}
	must(t, unix.Syncfs(int(all[0].Fd())))
	for _, f := range all {
		var st unix.Cachestat_t
		must(t, unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &st, 0))
		if st.Dirty+st.Writeback > 0 {
			t.Errorf("%s has %d dirty pages, and %d are being written", f.Name(), st.Dirty, st.Writeback)
		}
	}
}

// A write that has failed after it returned makes the next syncfs(2) fail. Neither another user nor a call
// that discards the error uses it up.
func TestSyncfsReportsFailedWrite(t *testing.T) {
	m := mount(t)
	syncfs := m.syncer(t)
	f := m.openFile(t, "file", os.O_WRONLY)
	m.store.FailWrites(errs.NoSpace)
	_, err := f.Write(make([]byte, largeWrite))
	must(t, err)
	must(t, mountpoint.Remount(m.dir, 0)) // syncs
	const other = "setpriv --reuid 1000 sync -f ."
	if out, _ := m.run(other); !strings.Contains(out, "No space") {
		t.Errorf("the first syncfs says %q", out)
	}
	m.sh(t, other)
	if err := syncfs(); err != unix.ENOSPC {
		t.Errorf("syncfs of the writer: %v, want ENOSPC", err)
	}
	m.sh(t, "sync -f .")
}

// syncfs(2) fails during a long outage, and the changes stay pending.
func TestSyncfsGivesUp(t *testing.T) {
	m, s := mountRemote(t)
	syncfs := m.syncer(t)
	f := m.openFile(t, "file", os.O_WRONLY)
	m.store.Hold(true)
	_, err := f.WriteString("data")
	must(t, err)
	s.Cut(ids.Namespace)
	if err := syncfs(); err != unix.EIO {
		t.Errorf("syncfs: %v, want EIO", err)
	}
	s.Heal()
	m.store.Hold(false)
	must(t, syncfs())
	if got := m.sh(t, "cat file"); !strings.Contains(got, "data") {
		t.Errorf("the file has %q", got)
	}
}

// The periodic pass over mapped files calls syncfs(2), but does not make the replicas sync.
func TestOwnSyncfsPersistsNothing(t *testing.T) {
	m := mount(t)
	m.syncer(t)
	m.openFile(t, "file", os.O_RDWR)
	before := m.store.Syncs.Load()
	eventually(t, "the pass has run", func() bool {
		for _, r := range m.Requests() {
			if r.Name == "syncfs" {
				return true
			}
		}
		return false
	})
	if syncs := m.store.Syncs.Load() - before; syncs != 0 {
		t.Errorf("%d syncs", syncs)
	}
}

// A mount with a loop device keeps its source, and the server can mount it again.
func TestLoopDeviceIsInvisible(t *testing.T) {
	for _, readOnly := range []bool{false, true} {
		const source = "/no such/directory"
		m := mount(t, func(c *Config) {
			c.Source = source
			c.ReadOnly = readOnly
		})
		m.syncer(t)
		now, _ := mountpoint.At(m.dir)
		if now.Source != source || now.Type != mountpoint.Type {
			t.Errorf("the mount is %+v", now)
		}
		tree, err := m.conn.MountAgain(now)
		must(t, err)
		unix.Close(tree)
	}
}

// Without loop devices the mount works, and says that syncfs(2) does not.
func TestMountWithoutLoopDevices(t *testing.T) {
	with := mount(t)
	if _, isBlock := with.mount.BlockDevice(); !isBlock {
		t.Log("this kernel needs no loop device, or has none")
		return
	}
	m := mount(t, func(c *Config) { c.loopControl = "/dev/no-loop-control" })
	m.sh(t, "echo data > file && sync file")
	if !slices.Contains(m.Limits(), kernel.Sync) || !strings.Contains(m.log.String(), "no-loop-control") {
		t.Errorf("limits %v, log:\n%s", m.Limits(), m.log)
	}
}
