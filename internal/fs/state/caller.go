package state

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/losses"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// Caller is the context of one request. The first signal to the calling thread cancels the context,
// but only WaitKillable should act on that: applications break if file I/O returns EINTR for a mere
// SIGCHLD. A request therefore ends early only if the mount goes away, if the thread is being
// killed, or if the thread is asked to stop during an outage (interrupts.go). A killed thread never
// sees the reply, so its request may stop waiting even if the operation still takes effect. The
// exception is the wait for a file lock, because any signal must interrupt F_SETLKW.
//
// A Caller is also the index.Scope of its request. Once a read has failed or a wait has been
// interrupted, the mount submits nothing more for the request. The code that replies must pass its result
// through index.Outcome, because the result may rest on rows that only seemed absent.
type Caller struct {
	index.Failure
	Origin
	from     *Callers
	mount    context.Context             // ends with the mount
	signal   <-chan struct{}             // closed on the first signal; the kernel reports no later ones
	killCtx  atomic.Pointer[killContext] // set after the first signal
	watching sync.Once                   // sets killCtx
	// Impatient makes FileAttr fail instead of waiting for a data shard whose group is down. It is
	// set while other callers would have to wait for this request. For example, the kernel locks a
	// directory during a lookup, so a lookup that waits would block every create there.
	Impatient bool
	// SawNamespace is set once Store.Applied shows every change of the namespace that preceded the request.
	SawNamespace atomic.Bool

	waits         atomic.Bool            // WillWait has been called
	waited        atomic.Pointer[func()] // see Callers.Waiting
	author        atomic.Uint64          // 1 + the user ID that Author has found
	interruptible atomic.Bool            // see SetInterruptible

	maker   Maker           // see SetMaker
	changes []losses.Change // see Track
}

// Origin says where a request comes from.
type Origin struct {
	Request uint64 // the kernel's request ID
	Thread  uint32 // 0 if the mount cannot see the thread
	// Process is set instead of Thread for a command such as dfs restore, whose work outlasts the
	// request that starts it.
	Process uint32
	// UID and GID are the filesystem IDs. Kernels that support idmapped mounts send them only with
	// requests that create an inode. Otherwise they are ids.UnknownUID.
	UID, GID uint32
}

// Threads describes the threads behind requests. Thread 0 stands for any thread that the mount
// cannot see.
type Threads interface {
	// Killed reports whether a thread is about to die.
	Killed(thread uint32) bool
	// AskedToStop reports whether a signal such as SIGINT or SIGTERM is pending for a thread.
	AskedToStop(thread uint32) bool
	// UID returns a thread's effective user ID, or ids.UnknownUID. It is cheaper than Credentials.
	UID(thread uint32) uint32
	// Process returns the ID of a thread's process, or 0. It is cheap, and may be out of date if the
	// thread's ID has been reused, so it must not decide permissions.
	Process(thread uint32) uint32
	// Children returns a number that changes whenever a thread's process has waited for a child.
	Children(thread uint32) uint64
	// RunDelay returns for how long in all a thread, or the mount on its way to the thread's
	// requests, has waited for a processor, or 0 if that is unknown. It is cheap.
	RunDelay(thread uint32) time.Duration
	// Session returns the session ID of a thread. It is cheap.
	Session(thread uint32) (id uint32, ok bool)
	// Lineage returns a thread's process and then its ancestors, or nil if they cannot all be seen.
	Lineage(thread uint32) []losses.Process
	// Watch is losses.Caller.Watch.
	Watch(process uint32) (failed func() bool)
	// Credentials returns a thread's credentials, which are zero if it cannot be identified.
	Credentials(thread uint32) Credentials
}

// Callers makes the callers of one mount.
type Callers struct {
	Store   Store
	Threads Threads
	// WillWait, if set, is called before a request first waits for anything but the local disk. Until
	// then, the goroutine that has read the request can serve it without delaying others.
	WillWait func(request uint64)
	// Waiting, if set, is called at the same moment. Caller.End calls done.
	Waiting func(*Caller) (done func())
}

// New returns the context of a request. signal must be closed on the first signal to the calling
// thread, and mount must end with the mount. Call End when the request is over.
func (cs *Callers) New(mount context.Context, signal <-chan struct{}, o Origin) *Caller {
	return &Caller{Origin: o, from: cs, mount: mount, signal: signal}
}

// ProcessID returns the ID of the caller's process, or 0; see Threads.Process.
func (c *Caller) ProcessID() uint32 { return cmp.Or(c.Process, c.from.Threads.Process(c.Thread)) }

// Author returns the author of the changes that the caller makes, which dfs log shows.
func (c *Caller) Author() ids.Author {
	a := ids.Author{Node: c.from.Store.Self(), UID: c.UID, Process: c.ProcessID()}
	if a.UID == ids.UnknownUID {
		if c.author.Load() == 0 {
			c.author.Store(1 + uint64(c.from.Threads.UID(c.Thread)))
		}
		a.UID = uint32(c.author.Load() - 1)
	}
	return a
}

// Owner returns the caller's filesystem user and group IDs. Both are ids.UnknownUID if the caller
// cannot be identified.
func (c *Caller) Owner() (uid, gid uint32) {
	if c.UID != ids.UnknownUID {
		return c.UID, c.GID
	}
	creds := c.Credentials()
	if !creds.Identified {
		return ids.UnknownUID, ids.UnknownUID
	}
	return creds.UID, creds.Groups[len(creds.Groups)-1]
}

// WillWait announces that the request of ctx, if it is a Caller, is about to block; see Callers.WillWait.
// WaitKillable does so by itself.
func WillWait(ctx context.Context) {
	switch c := ctx.(type) {
	case *Caller:
		if c.waits.Swap(true) {
			return
		}
		if c.from.Waiting != nil {
			c.waited.Store(new(c.from.Waiting(c)))
		}
		if c.from.WillWait != nil {
			c.from.WillWait(c.Request)
		}
	case index.Scope: // an empty wait reaches the Caller, if the Scope is within a request
		_ = c.Wait(func(context.Context) error { return nil })
	}
}

// Threads returns Callers.Threads.
func (c *Caller) Threads() Threads { return c.from.Threads }

// Credentials reads the caller's credentials, which takes several system calls.
func (c *Caller) Credentials() Credentials { return c.from.Threads.Credentials(c.Thread) }

// SetInterruptible says whether the request may fail with errs.Interrupted during an outage,
// although its thread survives. A request must stop being interruptible once it has changed
// anything, because the program may repeat the call after EINTR (U34).
func (c *Caller) SetInterruptible(ok bool) { c.interruptible.Store(ok) }

// killContext is a context that is canceled when the caller is being killed.
type killContext struct {
	context.Context
	stop context.CancelFunc
	// isInterrupted is the request's InterruptCheck. One for each wait would never end a series of short waits.
	isInterrupted func() bool
}

// End releases the context's resources.
func (c *Caller) End() {
	for _, change := range c.changes {
		change.End()
	}
	c.changes = nil
	if waited := c.waited.Swap(nil); waited != nil {
		(*waited)()
	}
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

// Value implements context.Context. A request has no values.
func (c *Caller) Value(any) any { return nil }

// Wait implements index.Scope with WaitKillable.
func (c *Caller) Wait(step func(context.Context) error) error { return WaitKillable(c, step) }

// ReadErr returns the ReadErr of ctx if it is an index.Scope, and otherwise nil.
func ReadErr(ctx context.Context) error {
	if s, ok := ctx.(index.Scope); ok {
		return s.ReadErr()
	}
	return nil
}

// WaitKillable calls do with a context that ends when the caller is being killed, but not for a
// harmless signal. do must be safe to repeat after an interruption.
//
// The kernel reports only the first signal, and does not say which signal it was. So do first runs
// with the Caller as its context, which costs nothing. If a signal interrupts do, WaitKillable
// calls do again with a killContext, which has to poll the state of the thread.
func WaitKillable(ctx context.Context, do func(context.Context) error) error {
	if s, ok := ctx.(index.Scope); ok && !isCaller(ctx) {
		return s.Wait(do)
	}
	WillWait(ctx)
	return killable(ctx, do)
}

func isCaller(ctx context.Context) bool {
	_, ok := ctx.(*Caller)
	return ok
}

// killable is WaitKillable without the call of WillWait, for work that is not expected to block.
// Within a request, ctx must be the Caller itself: with a Scope that is derived from the Caller,
// any signal would end the work.
func killable(ctx context.Context, do func(context.Context) error) error {
	c, ok := ctx.(*Caller)
	if !ok {
		return do(ctx)
	}
	if c.killCtx.Load() == nil {
		if err := do(ctx); err == nil || KindOf(err) != errs.Interrupted {
			return err
		}
	}
	c.watching.Do(func() {
		hasOutage := func() bool { return HasOutage(c.from.Store) }
		p := &killContext{isInterrupted: InterruptCheck(c.from.Threads, c.Thread, hasOutage)}
		p.Context, p.stop = context.WithCancel(c.mount)
		c.killCtx.Store(p)
		go WatchCaller(p, nil, func() bool { return c.from.Threads.Killed(c.Thread) }, p.stop)
	})
	p := c.killCtx.Load()
	if c.interruptible.Load() {
		return c.waitInterruptible(p, do)
	}
	return do(p)
}

// KillPollInterval is how often a signaled caller is checked for further signals.
const KillPollInterval = 50 * time.Millisecond

// WatchCaller calls stop once givesUp returns true, unless ctx ends first.
func WatchCaller(ctx context.Context, scheduler *tasks.Scheduler, givesUp func() bool, stop func()) {
	for !givesUp() {
		if scheduler.Sleep(ctx, KillPollInterval) != nil {
			return
		}
	}
	stop()
}

// KindOf is errs.KindOf, except that it maps context errors to errs.Interrupted.
func KindOf(err error) errs.Kind {
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return errs.Interrupted
	}
	return errs.KindOf(err)
}

// Job returns the caller's job if vfs.FS.BeginChange has succeeded, and otherwise nil.
func (c *Caller) Job() *losses.Job { return c.maker.Job }

// SetMaker records the Maker of the request's changes.
func (c *Caller) SetMaker(m Maker) { c.maker = m }

// Track makes End end a change that the request has begun in the losses.Ledger.
func (c *Caller) Track(change losses.Change) { c.changes = append(c.changes, change) }

// KeepChanges is for a request that is answered after End. The request's changes stay under way in
// the Ledger until end is called. The mount may have to submit an operation again, for example
// after it has recalled a lease, and the Ledger must not take the change for durable before then.
func (c *Caller) KeepChanges() (end func()) {
	changes := c.changes
	c.changes = nil
	return func() {
		for _, change := range changes {
			change.End()
		}
	}
}
