package fabric

import (
	"sync"
	"sync/atomic"
	"testing"
)

// Every update made before a ring is seen by a later call of work, calls never overlap, and no call
// follows Stop.
func TestDoorbell(t *testing.T) {
	const ringers, each = 4, 20_000
	d := NewDoorbell()
	var produced atomic.Int64
	var seen int64 // accessed only by the current worker
	working := atomic.Bool{}
	all := make(chan struct{})
	work := func() bool {
		if !working.CompareAndSwap(false, true) {
			t.Error("work ran concurrently")
		}
		before := seen
		seen = produced.Load()
		if seen == ringers*each && before < seen {
			close(all)
		}
		working.Store(false)
		return seen%7 == 1 && before < seen // occasionally request another run
	}
	var owner, producers sync.WaitGroup
	stop := make(chan struct{})
	owner.Go(func() {
		d.Run(work)
		for {
			select {
			case <-d.Handoff():
				d.Run(work)
			case <-stop:
				d.Stop()
				return
			}
		}
	})
	for r := range ringers {
		producers.Go(func() {
			for i := range each {
				produced.Add(1)
				if (i+r)%3 == 0 {
					d.Ring()
				} else {
					d.RingAndRun(work, 2)
				}
			}
		})
	}
	producers.Wait()
	<-all
	close(stop)
	owner.Wait()
	seen = -1 // a data race if a worker is still running
	d.Ring()
	d.RingAndRun(work, 2)
	if seen != -1 {
		t.Error("work ran after Stop")
	}
}

// Stop takes over the worker role from a pending handoff, and from a running worker for any
// maxRuns.
func TestDoorbellStop(t *testing.T) {
	d := NewDoorbell()
	d.Run(func() bool { return false })
	d.Ring()
	d.Stop()
	for maxRuns := range 3 {
		d = NewDoorbell()
		d.Run(func() bool { return false })
		busy, release := make(chan struct{}), make(chan struct{})
		go d.RingAndRun(func() bool { close(busy); <-release; return false }, maxRuns+1)
		<-busy
		stopped := make(chan struct{})
		go func() { d.Stop(); close(stopped) }()
		for d.rings.Load() == 1 {
			select {
			case <-stopped:
				t.Fatal("Stop returned while work was running")
			default:
			}
		}
		close(release)
		<-stopped
	}
}

// A permanent worker observes each ring exactly once.
func TestDoorbellRung(t *testing.T) {
	d := NewDoorbell()
	for i, want := range []bool{false, true, false, true} {
		if want {
			d.Ring()
			d.RingAndRun(func() bool { t.Error("RingAndRun ran work despite a permanent worker"); return false }, 1)
		}
		if d.Rung() != want {
			t.Errorf("call %d: Rung() = %v", i, !want)
		}
	}
}

func BenchmarkDoorbell(b *testing.B) {
	d := NewDoorbell()
	work := func() bool { return false }
	d.Run(work)
	b.ReportAllocs()
	for b.Loop() {
		d.RingAndRun(work, 2)
	}
}
