package fusefs

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// caller is the context of one request. It is canceled by the first signal to the calling thread,
// which only waitKillable should act on: applications break if file I/O returns EINTR for a mere
// SIGCHLD. A request therefore ends early only if the mount goes away, if the caller is being killed,
// or if it is interrupted during an outage (interrupts.go). A killed caller never sees the reply, so it
// may stop waiting even if the operation still takes effect.
type caller struct {
	mount   context.Context // ends with the mount
	signal  <-chan struct{} // closed on the first signal; the kernel reports no later ones
	thread  uint32
	unique  uint64                      // the kernel's request ID
	author  ids.Author                  // see identify
	killCtx atomic.Pointer[killContext] // set after the first signal
	// impatient is set while other callers would have to wait for this one; see fetch.
	impatient bool

	store         readerStore
	interruptible atomic.Bool // EINTR would be a true answer; see isInterruptible
	interrupted   atomic.Bool // a wait has been interrupted, so all later ones fail
}

// killContext is a context that is canceled when the caller is being killed.
type killContext struct {
	context.Context
	stop context.CancelFunc
}

func (f *filesystem) caller(signal <-chan struct{}, h *fuse.InHeader) *caller {
	author := ids.Author{Node: f.store.Self(), UID: h.Uid}
	mount := f.watched.contextOf(h.Unique, f.ctx)
	c := &caller{mount: mount, signal: signal, thread: h.Pid, unique: h.Unique, author: author, store: f.store}
	c.interruptible.Store(isInterruptible(h.Opcode) && mount == f.ctx) // the loop answers a watched request
	return c
}

// end releases the context's resources.
func (c *caller) end() {
	if p := c.killCtx.Load(); p != nil {
		p.stop()
	}
}

// Deadline implements context.Context. A request has no deadline.
func (c *caller) Deadline() (time.Time, bool) { return time.Time{}, false }

// Done returns a channel that the first signal closes.
func (c *caller) Done() <-chan struct{} { return c.signal }

// Err returns context.Canceled after the first signal, and nil before.
func (c *caller) Err() error {
	select {
	case <-c.signal:
		return context.Canceled
	default:
		return nil
	}
}

// Value returns the caller's readSet, if it has one, and nil for any other key.
func (c *caller) Value(key any) any {
	if key != (readSetKey{}) || c.mount == nil {
		return nil
	}
	return c.mount.Value(key)
}

// waitKillable calls do so that harmless signals do not end it. If any signal interrupts the first
// call, it calls do again with a killContext. Waiting for the first signal is free, whereas a
// killContext has to poll the caller's thread.
func waitKillable(ctx context.Context, do func(context.Context) error) error {
	c, ok := ctx.(*caller)
	if !ok {
		return do(ctx)
	}
	if c.killCtx.Load() == nil {
		if err := do(ctx); err == nil || kindOf(err) != errs.Interrupted {
			return err
		}
	}
	p := c.killCtx.Load() // a wait within do may have set it
	if p == nil {
		p = &killContext{}
		p.Context, p.stop = context.WithCancel(c.mount)
		c.killCtx.Store(p)
		go watchCaller(p, func() bool { return isBeingKilled(c.thread) }, p.stop)
	}
	if c.interruptible.Load() {
		return c.waitInterruptible(p, do)
	}
	return do(p)
}

// killPollInterval is how often a signaled caller is checked for further signals.
const killPollInterval = 50 * time.Millisecond

// watchCaller calls stop once givesUp returns true, unless ctx ends first.
func watchCaller(ctx context.Context, givesUp func() bool, stop func()) {
	tick := time.NewTicker(killPollInterval)
	defer tick.Stop()
	for !givesUp() {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
	stop()
}

// isBeingKilled reports whether a thread is about to die. Any fatal signal makes SIGKILL pending
// for every thread of the process. Thread 0 stands for a thread that this process cannot see.
func isBeingKilled(thread uint32) bool {
	if thread == 0 {
		return false
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", thread))
	if err != nil {
		return os.IsNotExist(err)
	}
	return isPending(status, unix.SIGKILL) || exitingOnSignal(thread)
}

// exitingOnSignal reports whether a killed thread is already closing its files, by which time
// SIGKILL is no longer pending. The wait(2) status is the last field of proc_pid_stat(5).
func exitingOnSignal(thread uint32) bool {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", thread))
	code, err := strconv.Atoi(string(bytes.TrimSpace(stat[bytes.LastIndexByte(stat, ' ')+1:])))
	return err == nil && syscall.WaitStatus(code).Signaled()
}

// isPending reports whether one of some signals is pending for a thread that does not block it. status
// is the thread's proc_pid_status(5).
func isPending(status []byte, signals ...syscall.Signal) bool {
	var pending, blocked uint64
	for line := range bytes.Lines(status) {
		key, value, _ := bytes.Cut(line, []byte(":"))
		set, _ := strconv.ParseUint(string(bytes.TrimSpace(value)), 16, 64)
		switch string(key) {
		case "SigPnd", "ShdPnd":
			pending |= set
		case "SigBlk":
			blocked = set
		}
	}
	return slices.ContainsFunc(signals, func(s syscall.Signal) bool { return pending&^blocked&(1<<(s-1)) != 0 })
}

// processOf returns the process ID of a thread, or 0 if it is unknown.
func processOf(thread uint32) uint32 {
	n, _ := strconv.ParseUint(statusField(procFile(thread, "status"), "Tgid"), 10, 32)
	return uint32(n)
}

// systemCall returns the number and arguments of the system call in which a thread is blocked, as
// in proc_pid_syscall(5), or nothing if they cannot be read.
func systemCall(thread uint32) []string {
	call, _ := os.ReadFile(fmt.Sprintf("/proc/%d/syscall", thread))
	return strings.Fields(string(call))
}
