package sched

import (
	"os"
	"runtime"
	"sync"
	"time"
)

var (
	mu    sync.Mutex                      // guards fixed, and serializes changes to GOMAXPROCS
	fixed = os.Getenv("GOMAXPROCS") != "" // the user or the program chooses the value
)

// Disable makes all later calls of Reserve do nothing. It is for code that runs in another program.
func Disable() {
	mu.Lock()
	defer mu.Unlock()
	fixed = true
}

// Reserving reports whether Reserve has an effect. If not, a goroutine should not wait in a system
// call: the processor that it keeps may be the only free one.
func Reserving() bool {
	mu.Lock()
	defer mu.Unlock()
	return !fixed
}

// Reserve raises GOMAXPROCS by count, the number of goroutines that will block in system calls,
// until done is called. Changing GOMAXPROCS stops the world, so use it only for long-lived
// goroutines.
func Reserve(count int) (done func()) {
	mu.Lock()
	defer mu.Unlock()
	if fixed {
		return func() {}
	}
	runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + count)
	return sync.OnceFunc(func() {
		mu.Lock()
		defer mu.Unlock()
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) - count)
	})
}

// Rescheduler periodically sends a goroutine that loops over system calls through the Go scheduler.
// After 10 ms without rescheduling, sysmon would take the goroutine's processor away and then poll
// every 20 µs for several milliseconds. The zero value is ready to use.
type Rescheduler struct{ last time.Time }

// yieldInterval is well below sysmon's 10 ms limit.
const yieldInterval = 5 * time.Millisecond

// MaybeYield calls runtime.Gosched, at most once every 5 ms.
func (t *Rescheduler) MaybeYield() {
	if now := time.Now(); now.Sub(t.last) > yieldInterval {
		t.last = now
		runtime.Gosched()
	}
}
