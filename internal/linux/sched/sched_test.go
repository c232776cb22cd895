package sched

import (
	"runtime"
	"sync"
	"testing"
)

// Concurrent reservations raise GOMAXPROCS, and releasing them restores it.
func TestReserve(t *testing.T) {
	before, more := runtime.GOMAXPROCS(0), 2
	if fixed {
		more = 0
	}
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			done := Reserve(2)
			if now := runtime.GOMAXPROCS(0); now < before+more {
				t.Errorf("GOMAXPROCS = %d with 2 reserved, was %d", now, before)
			}
			done()
			done()
		})
	}
	all.Wait()
	if now := runtime.GOMAXPROCS(0); now != before {
		t.Errorf("GOMAXPROCS = %d after release, want %d", now, before)
	}
}

func TestBell(t *testing.T) {
	b, err := NewBell()
	if err != nil {
		t.Fatal(err)
	}
	b.Ring()
	b.Ring()
	b.Wait() // consumes both rings
	woken := make(chan struct{})
	go func() {
		b.Wait()
		close(woken)
	}()
	select {
	case <-woken:
		t.Error("second Wait returned without a new Ring")
	default:
	}
	b.Ring()
	<-woken
	if err := b.Close(); err != nil {
		t.Error(err)
	}
}

func TestRescheduler(t *testing.T) {
	var r Rescheduler
	r.MaybeYield()
	first := r.last
	if first.IsZero() {
		t.Fatal("first call did not yield")
	}
	r.MaybeYield()
	if r.last != first && r.last.Sub(first) < yieldInterval {
		t.Error("second call yielded before the interval elapsed")
	}
}
