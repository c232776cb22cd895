package lease_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"dfs/internal/fs/lease"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router/routertest"
)

// A lossFile is the file of lease.Losses.
type lossFile struct {
	mu    sync.Mutex
	bytes []byte
	err   error
}

func (f *lossFile) WriteAt(p []byte, off int64) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return 0, f.err
	}
	f.bytes = slices.Concat(f.bytes[:off], p, f.bytes[min(int(off)+len(p), len(f.bytes)):])
	return len(p), nil
}

func (f *lossFile) open(boot string) *lease.Losses { return lease.NewLosses(f, f.copy().bytes, boot) }

// copy returns what a process would leave that is killed now.
func (f *lossFile) copy() *lossFile {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &lossFile{bytes: f.bytes}
}

// failedSyncs starts a Holder on a file, and returns for each directory whether its sync fails.
func (m *mount) failedSyncs(f *lossFile, boot string, dirs ...ids.Ino) string {
	h := lease.New(lease.Config{Router: m.router, Losses: f.open(boot)})
	var failed []bool
	for _, dir := range dirs {
		failed = append(failed, h.CheckLost(m.scope(), dir) != nil)
	}
	return fmt.Sprint(failed)
}

// LE6: later mounts report a lost queue, once for each file that it changes and each directory above it.
func TestLossIsReported(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, next, m *mount) {
		lost, intact := m.queueDir(ids.RootIno, "lost"), m.queueDir(ids.RootIno, "intact")
		m.queueFile(intact, "f")
		removed, kept := m.queueFile(lost, "removed"), m.queueFile(lost, "kept")
		m.drain()
		drained := m.file.copy()
		m.queueFile(m.queueDir(lost, "d"), "f")
		m.queue(namespace.Unlink{Parent: lost, Name: "removed"})
		killed := m.file.copy()
		m.router.Abandon(errs.Fenced)
		for _, c := range []struct{ after, got, want string }{
			{"an empty queue", next.failedSyncs(drained, "boot", ids.RootIno, intact), "[false false]"},
			{"a restart of the machine", next.failedSyncs(killed.copy(), "another", ids.RootIno), "[false]"},
			{"a fence", next.failedSyncs(m.file.copy(), "boot", lost), "[true]"},
			{"a crash", next.failedSyncs(killed, "boot", intact), "[false]"},
			{"a crash, for files,", next.failedSyncs(killed, "boot", kept, removed, removed), "[false true false]"},
			{"a second start", next.failedSyncs(killed, "boot", ids.RootIno, ids.RootIno), "[true false]"},
			{"a third start", next.failedSyncs(killed, "boot", ids.RootIno, lost, lost), "[false true false]"},
		} {
			if c.got != c.want {
				t.Errorf("after %s, the syncs fail: %s, want %s", c.after, c.got, c.want)
			}
		}
	})
}

// LE6: a queue that has been applied is not reported, even if nobody has waited for it.
func TestAppliedQueueIsNoLoss(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, next, m *mount) {
		m.queueFile(ids.RootIno, "f")
		if time.Sleep(lease.MaxLag); next.failedSyncs(m.file.copy(), "boot", ids.RootIno) != "[false]" {
			t.Error("the sync fails")
		}
	})
}

// LE6: a call whose loss could not be reported waits until it has been applied, and fails if it is lost.
func TestQueueCannotBeRecorded(t *testing.T) {
	run(t, func(t *testing.T, c *routertest.Cluster, _, m *mount) {
		m.file.err = errs.NoSpace
		if m.queueDir(ids.RootIno, "d"); !m.IsDrained() {
			t.Error("the change is still queued")
		}
		time.Sleep(200 * time.Millisecond) // write-back has paused
		c.Hold(m.id, 1)
		time.AfterFunc(100*time.Millisecond, func() { m.router.Abandon(errs.Fenced) })
		change := lease.Change{Op: creation(ids.RootIno, "e", namespace.Directory), Author: ids.Author{Node: m.id}}
		if _, ok, err := m.Queue(m.scope(), change); !ok || errs.KindOf(err) != errs.Fenced {
			t.Errorf("queued is %v, with %v", ok, err)
		}
	})
}

func FuzzNewLosses(f *testing.F) {
	f.Add([]byte("\x25\x23\x22\x84\xe4\x9c\xf2\xcb" + "\x01\x00\x00\x00\x00\x00\x00\x80" + "\x02\x00\x00\x00\x00\x00\x00\x00\x03"))
	f.Fuzz(func(_ *testing.T, saved []byte) { lease.NewLosses(nil, saved, "") })
}
