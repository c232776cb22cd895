package sched

import (
	"testing"
	"testing/synctest"
)

// A waiter that is unparked by the late end of an earlier Ring parks again. If it waited in the kernel
// instead, synctest.Wait would hang, and so would every test that runs an engine in virtual time.
func TestBellParksAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, err := NewBell()
		if err != nil {
			t.Fatal(err)
		}
		defer b.Close()
		done := make(chan struct{})
		go func() { b.Wait(); close(done) }()
		synctest.Wait()
		b.unpark()
		if synctest.Wait(); !b.parked.Load() {
			t.Error("the waiter is not parked")
		}
		b.Ring()
		<-done
	})
}
