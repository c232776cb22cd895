package sched

import (
	"os"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Bell is a doorbell that wakes a goroutine blocked in the kernel. This is cheaper than a channel,
// for which the Go scheduler wakes two threads: one to run the goroutine and one to look for more
// work. A long system call keeps the runtime's monitor thread polling, however (see Rescheduler),
// so after a few milliseconds the waiter parks on a channel instead.
type Bell struct {
	fd     int           // eventfd(2) descriptor
	block  int           // milliseconds that the waiter stays in the kernel
	parked atomic.Bool   // the waiter is parked on woken
	woken  chan struct{} // receives a value each time Ring clears parked
}

// NewBell returns a Bell, which the caller must close. It fails if eventfd(2) does.
func NewBell() (*Bell, error) {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("eventfd", err)
	}
	b := &Bell{fd: fd, woken: make(chan struct{}, 1)}
	if Reserving() {
		b.block = int(yieldInterval.Milliseconds())
	}
	return b, nil
}

// Ring wakes the current Wait call, or the next one if there is none. It does not block.
func (b *Bell) Ring() {
	one := uint64(1)
	_, _, _ = syscall.RawSyscall(syscall.SYS_WRITE, uintptr(b.fd), uintptr(unsafe.Pointer(&one)), 8)
	b.unpark()
}

func (b *Bell) unpark() {
	if b.parked.Swap(false) {
		b.woken <- struct{}{}
	}
}

// Wait blocks until Ring has been called since the last Wait. Only one goroutine may wait at a
// time.
func (b *Bell) Wait() {
	// A Ring that is preempted after its write may unpark the next Wait, which then finds nothing to read.
	for !b.poll(b.block) {
		b.parked.Store(true)
		if !b.poll(0) || !b.parked.Swap(false) {
			<-b.woken
		}
	}
	var rung uint64
	for rung == 0 { // retry on EINTR
		_, _, _ = syscall.Syscall(syscall.SYS_READ, uintptr(b.fd), uintptr(unsafe.Pointer(&rung)), 8)
	}
}

// poll waits up to timeoutMillis for a Ring and reports whether there was one.
func (b *Bell) poll(timeoutMillis int) bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(b.fd), Events: unix.POLLIN}}, timeoutMillis)
	return n > 0
}

// Close releases the eventfd. No goroutine may be waiting.
func (b *Bell) Close() error { return unix.Close(b.fd) }
