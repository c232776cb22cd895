package fusefs

import (
	"context"
	"sync"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

func TestTurn(t *testing.T) {
	var all sync.WaitGroup
	var mine killableMutex
	count := 0
	for range 8 {
		all.Go(func() {
			for range 200 {
				if err := mine.lock(t.Context()); err != nil {
					t.Error(err)
				}
				count++
				mine.unlock()
			}
		})
	}
	all.Wait()
	if count != 1600 || !mine.tryLock() || mine.tryLock() {
		t.Errorf("%d of 1600, or it is not free", count)
	}
}

// A caller who is being killed does not wait for others who wait for a majority.
func TestKilledCallerWaitsForNobody(t *testing.T) {
	w := newWire(t)
	signal := make(chan struct{})
	close(signal)
	dead := fuse.InHeader{NodeId: 1, Caller: fuse.Caller{Pid: 1 << 30}} // no thread has this number
	unlink := func() fuse.Status { return w.f.Unlink(signal, &dead, "f") }
	w.f.coalescer.hasBatch.Store(true)
	w.f.closes.count.Store(1)
	for name, c := range map[string]struct {
		held *killableMutex
		call func() fuse.Status
	}{
		"small writes": {&w.f.coalescer.mu, unlink},
		"closed files": {&w.f.closes.flushMu, unlink},
		"times of reads": {&w.f.atimes.flushMu, func() fuse.Status {
			in := fuse.SetAttrIn{SetAttrInCommon: fuse.SetAttrInCommon{InHeader: dead, Valid: fuse.FATTR_ATIME | fuse.FATTR_ATIME_NOW}}
			return w.f.SetAttr(signal, &in, &fuse.AttrOut{})
		}},
		"ends of locks": {&w.f.nodes.find(1).mutableFile().lockOwners.releaseMu, func() fuse.Status {
			fh := w.f.handles.add(&handle{n: w.f.nodes.find(1)})
			return w.f.SetLk(signal, &fuse.LkIn{InHeader: dead, Fh: fh, Lk: fuse.FileLock{Typ: unix.F_RDLCK, End: 9}})
		}},
	} {
		if err := c.held.lock(context.Background()); err != nil {
			t.Fatal(err)
		}
		done := make(chan fuse.Status, 1)
		go func() { done <- c.call() }()
		eventually(t, "a killed caller returns that waits for "+name, func() bool { return len(done) > 0 })
		c.held.unlock()
	}
}
