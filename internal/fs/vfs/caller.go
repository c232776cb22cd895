package vfs

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// Caller is the context of one request. It is canceled by the first signal to the calling thread,
// which only WaitKillable should act on: applications break if file I/O returns EINTR for a mere
// SIGCHLD. A request therefore ends early only if the mount goes away, if the caller is being killed,
// or if it is interrupted during an outage (interrupts.go). A killed caller never sees the reply, so it
// may stop waiting even if the operation still takes effect.
type Caller struct {
	Origin
	from    *Callers
	Mount   context.Context             // ends with the mount
	signal  <-chan struct{}             // closed on the first signal; the kernel reports no later ones
	killCtx atomic.Pointer[killContext] // set after the first signal
	// Impatient is set while other callers would have to wait for this one; see fetch.
	Impatient bool

	interruptible atomic.Bool // see SetInterruptible
	interrupted   atomic.Bool // a wait has been interrupted, so all later ones fail
}

// Origin says where a request comes from.
type Origin struct {
	Request uint64 // the kernel's request ID
	Thread  uint32 // 0 if the mount cannot see the thread
	UID     uint32 // ids.UnknownUID if the kernel has not sent it
}

// Threads describes the threads behind requests. Thread 0 stands for one that cannot be seen.
type Threads interface {
	// Killed reports whether a thread is about to die.
	Killed(thread uint32) bool
	// AskedToStop reports whether a signal such as SIGINT or SIGTERM is pending for a thread.
	AskedToStop(thread uint32) bool
	// UID returns a thread's effective user ID, or ids.UnknownUID. It is cheaper than Credentials.
	UID(thread uint32) uint32
	// Credentials returns a thread's credentials, which are zero if it cannot be identified.
	Credentials(thread uint32) Credentials
}

// Callers makes the callers of one mount.
type Callers struct {
	Store   Store
	Threads Threads
}

// New returns the context of a request. signal must be closed on the first signal to the calling
// thread, and mount must end with the mount. Call End when the request is over.
func (cs *Callers) New(mount context.Context, signal <-chan struct{}, o Origin) *Caller {
	return &Caller{Origin: o, from: cs, Mount: mount, signal: signal}
}

// Author returns the author of the changes that the caller makes, which dfs log shows.
func (c *Caller) Author() ids.Author {
	a := ids.Author{Node: c.from.Store.Self(), UID: c.UID}
	if a.UID == ids.UnknownUID {
		a.UID = c.from.Threads.UID(c.Thread)
	}
	return a
}

// Credentials reads the caller's credentials, which takes several system calls.
func (c *Caller) Credentials() Credentials { return c.from.Threads.Credentials(c.Thread) }

// SetInterruptible says whether the request may fail with errs.Interrupted during an outage, although
// its caller survives. That must no longer be so once it has changed anything.
func (c *Caller) SetInterruptible(ok bool) { c.interruptible.Store(ok) }

// killContext is a context that is canceled when the caller is being killed.
type killContext struct {
	context.Context
	stop context.CancelFunc
}

// End releases the context's resources.
func (c *Caller) End() {
	if p := c.killCtx.Load(); p != nil {
		p.stop()
	}
}

// Deadline implements context.Context. A request has no deadline.
func (c *Caller) Deadline() (time.Time, bool) { return time.Time{}, false }

// Done returns a channel that the first signal closes.
func (c *Caller) Done() <-chan struct{} { return c.signal }

// Err returns context.Canceled after the first signal, and nil before.
func (c *Caller) Err() error {
	select {
	case <-c.signal:
		return context.Canceled
	default:
		return nil
	}
}

// Value returns the caller's ReadSet, if it has one, and nil for any other key.
func (c *Caller) Value(key any) any {
	if key != (readSetKey{}) || c.Mount == nil {
		return nil
	}
	return c.Mount.Value(key)
}

// WaitKillable calls do so that harmless signals do not end it. If any signal interrupts the first
// call, it calls do again with a killContext. Waiting for the first signal is free, whereas a
// killContext has to poll the caller's thread.
func WaitKillable(ctx context.Context, do func(context.Context) error) error {
	c, ok := ctx.(*Caller)
	if !ok {
		return do(ctx)
	}
	if c.killCtx.Load() == nil {
		if err := do(ctx); err == nil || KindOf(err) != errs.Interrupted {
			return err
		}
	}
	p := c.killCtx.Load() // a wait within do may have set it
	if p == nil {
		p = &killContext{}
		p.Context, p.stop = context.WithCancel(c.Mount)
		c.killCtx.Store(p)
		go WatchCaller(p, func() bool { return c.from.Threads.Killed(c.Thread) }, p.stop)
	}
	if c.interruptible.Load() {
		return c.waitInterruptible(p, do)
	}
	return do(p)
}

// KillPollInterval is how often a signaled caller is checked for further signals.
const KillPollInterval = 50 * time.Millisecond

// WatchCaller calls stop once givesUp returns true, unless ctx ends first.
func WatchCaller(ctx context.Context, givesUp func() bool, stop func()) {
	tick := time.NewTicker(KillPollInterval)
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

// Await is a killable call.Wait.
func Await(ctx context.Context, call Call) (res Result, err error) {
	err = WaitKillable(ctx, func(ctx context.Context) error { res, err = call.Wait(ctx); return err })
	return res, err
}

// KindOf is errs.KindOf, except that it maps context errors to errs.Interrupted.
func KindOf(err error) errs.Kind {
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return errs.Interrupted
	}
	return errs.KindOf(err)
}
