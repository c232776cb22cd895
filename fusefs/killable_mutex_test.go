package fusefs

import (
	"context"
	"sync"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

func TestKillableMutex(t *testing.T) {
	var all sync.WaitGroup
	var mu killableMutex
	count := 0
	for range 8 {
		all.Go(func() {
			for range 200 {
				if err := mu.lock(t.Context()); err != nil {
					t.Error(err)
				}
				count++
				mu.unlock()
			}
		})
	}
	all.Wait()
	if count != 1600 || !mu.tryLock() || mu.tryLock() {
		t.Errorf("count = %d, want 1600 and an unlocked mutex", count)
	}
}

// A killed caller does not block on a mutex whose holder may be waiting for quorum.
func TestKilledCallerAbandonsMutex(t *testing.T) {
	w := newWire(t)
	signal := make(chan struct{})
	close(signal)
	dead := fuse.InHeader{NodeId: 1, Caller: fuse.Caller{Pid: 1 << 30}} // a nonexistent thread
	unlink := func() fuse.Status { return w.f.Unlink(signal, &dead, "f") }
	w.f.closes.count.Store(1)
	for name, c := range map[string]struct {
		held *killableMutex
		call func() fuse.Status
	}{
		"write coalescer": {&w.f.coalescer.mu, unlink},
		"close reporter":  {&w.f.closes.flushMu, unlink},
		"atime tracker": {&w.f.atimes.flushMu, func() fuse.Status {
			in := fuse.SetAttrIn{
				SetAttrInCommon: fuse.SetAttrInCommon{InHeader: dead, Valid: fuse.FATTR_ATIME | fuse.FATTR_ATIME_NOW},
			}
			return w.f.SetAttr(signal, &in, &fuse.AttrOut{})
		}},
		"lock release": {&w.f.nodes.find(1).mutableFile().lockOwners.releaseMu, func() fuse.Status {
			fh := w.f.handles.add(&handle{n: w.f.nodes.find(1)})
			return w.f.SetLk(signal, &fuse.LkIn{InHeader: dead, Fh: fh, Lk: fuse.FileLock{Typ: unix.F_RDLCK, End: 9}})
		}},
	} {
		if err := c.held.lock(context.Background()); err != nil {
			t.Fatal(err)
		}
		if c.held == &w.f.coalescer.mu {
			w.f.coalescer.batch.Store(&writeBatch{}) // or no caller needs the mutex
		}
		done := make(chan fuse.Status, 1)
		go func() { done <- c.call() }()
		eventually(t, "the killed caller stops waiting for the "+name, func() bool { return len(done) > 0 })
		w.f.coalescer.batch.Store(nil)
		c.held.unlock()
	}
}
