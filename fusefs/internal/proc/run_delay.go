package proc

import (
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// RunDelay returns for how long the lack of a processor has held up a thread: the thread itself,
// or the mount on its way to the thread's requests (see DelayMeter).
func (Threads) RunDelay(thread uint32) time.Duration {
	return runQueueTime(thread) + addMountDelay(thread, 0)
}

// runQueueTime returns the time that a thread has spent on run queues (Linux's sched-stats.rst), or 0.
func runQueueTime(thread uint32) time.Duration { return parseRunQueueTime(schedulerFile.read(thread)) }

// parseRunQueueTime returns the second field of /proc/TID/schedstat, which is in nanoseconds.
func parseRunQueueTime(schedstat string) time.Duration {
	_, rest, _ := strings.Cut(schedstat, " ")
	field, _, _ := strings.Cut(rest, " ")
	ns, _ := strconv.ParseInt(field, 10, 64)
	return time.Duration(ns)
}

// mountDelays holds what DelayMeters have measured, by thread ID. A collision starts the sum again.
var mountDelays [256]struct {
	sync.Mutex
	thread uint32
	sum    time.Duration
}

func addMountDelay(thread uint32, delay time.Duration) (sum time.Duration) {
	slot := &mountDelays[int(thread)%len(mountDelays)]
	slot.Lock()
	defer slot.Unlock()
	if slot.thread != thread {
		slot.thread = thread
		slot.sum = 0
	}
	slot.sum += delay
	return slot.sum
}

// A DelayMeter measures for how long one goroutine that reads requests waits for a processor. The
// zero value is ready to use.
//
// A program sleeps while its request waits to be read, so the program's own run queue time lacks
// that wait. The meter credits the reader's wait since the previous request to the sender of the
// next request. That is too much if the program was sleeping for another reason meanwhile, but
// never by more than that one wait.
//
// A measurement takes two system calls. So the meter measures only every 16th request, until it
// finds the machine busy.
type DelayMeter struct {
	skip    int // requests before the next measurement
	busy    int // further requests that are measured in any case
	reader  uint32
	before  time.Duration // the runQueueTime of reader; valid unless reader is 0
	pending time.Duration // measured for requests without a thread, such as RELEASE
}

const (
	idleSampling = 16
	// After a wait of busyDelay, a DelayMeter measures the next busyRequests requests.
	busyDelay, busyRequests = time.Millisecond, 1024
)

// BeforeRead must be called before each wait for a request.
func (m *DelayMeter) BeforeRead() {
	if m.skip > 0 {
		return
	}
	// The goroutine may have moved, and the waits of its former thread are no longer its own.
	if thread := uint32(unix.Gettid()); thread != m.reader {
		m.reader = thread
		m.before = runQueueTime(m.reader)
	}
}

// AfterRead must be called with the thread of each request, or 0.
func (m *DelayMeter) AfterRead(thread uint32) {
	if m.reader == 0 {
		m.skip = max(m.skip-1, 0)
		return
	}
	total := runQueueTime(m.reader)
	if m.before > 0 {
		m.record(thread, max(total-m.before, 0))
	}
	m.before = total
	if m.skip > 0 || m.reader != uint32(unix.Gettid()) {
		m.Reset()
	}
}

func (m *DelayMeter) record(thread uint32, delay time.Duration) {
	m.pending += delay
	if delay >= busyDelay {
		m.busy = busyRequests
	}
	if thread != 0 {
		addMountDelay(thread, m.pending)
	}
	if thread != 0 || m.busy == 0 {
		m.pending = 0
	}
	if m.busy > 0 {
		m.busy--
	} else {
		m.skip = idleSampling - 1
	}
}

// Reset must be called after the goroutine has been parked, when its thread has done other work.
func (m *DelayMeter) Reset() { m.reader = 0 }
