package outbox

import (
	"context"
	"sync"
	"time"

	"dfs/internal/fs/budget"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/router"
)

// A Change is a direct operation.
type Change struct {
	state.Maker
	Sub ids.Subgroup
	Op  []byte
	// NoWait makes Submit fail with errs.Busy instead of blocking. The operation may then be corked.
	NoWait bool
}

// Submit sends an operation after the present entries (OX1), and does not wait for its result. It
// fails with the error of Maker.Ask, and like router.Lane.Submit. After an error, the operation has
// no effect. The Call fails with the error of Maker.Ask too, if a write of the job fails later (OX3).
//
// Suppose that a program creates many files in a burst, and then truncates an old file to say that
// it is done. If the truncation overtook the batches and the mount died, the old file would vouch for
// files that do not exist.
func (o *Outbox) Submit(ctx context.Context, c Change) (state.Call, error) {
	if delay, released := o.delay(c.Sub, len(c.Op), 0); delay > 0 {
		if c.NoWait {
			return nil, errs.Busy
		}
		o.throttle(ctx, delay, released)
	}
	call, after, err := o.submitInTurn(ctx, &c)
	if err != nil {
		return nil, err
	}
	if after == nil || c.Ask == nil {
		return call, nil
	}
	return &dependentCall{Call: call, outbox: o, ask: c.Ask}, nil
}

// submitInTurn implements Submit, and also returns the calls on which the operation depends.
func (o *Outbox) submitInTurn(ctx context.Context, c *Change) (call *router.Call, after []*router.Call, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	upTo := o.last
	if c.Sub == ids.Namespace { // before the mutex is released, or a batch could begin after upTo
		o.writeBack.suspendLocked()
		defer o.writeBack.resumeLocked()
	}
	// Not every failed page stops a removal, so the Ledger must decide and not the group. Otherwise nobody
	// could make space while a program keeps storing into a mapping.
	isPage := func(e *entry) bool { return e.write.Page }
	awaitsPages := c.Removes && o.lastLocked(upTo, isPage) != nil
	if c.NoWait && (awaitsPages || !o.tryPassLocked(upTo)) {
		return nil, nil, errs.Busy
	}
	hasTurn := o.beginChangeLocked(c.Process)
	err = o.passLocked(ctx, upTo)
	if err == nil && awaitsPages {
		err = o.deliverLocked(ctx, upTo, isPage)
	}
	if err == nil {
		err = o.askLocked(&c.Maker)
	}
	if err == nil {
		after = o.predecessorsLocked(&Write{Maker: c.Maker}, upTo)
		opts := router.SubmitOptions{NoWait: c.NoWait, Corked: c.NoWait, After: after}
		tasks.Unlocked(&o.mu, func() { call, err = o.lane.Submit(ctx, c.Sub, c.Op, nil, opts) })
	}
	if hasTurn && err != nil {
		o.turns.end(o.now())
	} else if hasTurn {
		tasks.Unlocked(&o.mu, func() { call.Then(o.endChange) })
	}
	return call, after, err
}

// A dependentCall is a direct operation that the group cancels if an earlier write fails.
type dependentCall struct {
	*router.Call
	outbox *Outbox
	ask    func() error

	once sync.Once
	err  error
}

// Wait implements state.Call. A canceled operation asks the Ledger, so that the failure counts as the
// job's error. Otherwise "rm -r" would go on with the next file.
func (c *dependentCall) Wait(ctx context.Context) (shards.Result, error) {
	result, err := c.Call.Wait(ctx)
	if result.Kind != errs.Canceled {
		return result, err
	}
	c.once.Do(func() {
		c.outbox.mu.Lock()
		c.outbox.collectLocked()
		c.outbox.mu.Unlock()
		c.err = c.ask()
	})
	return result, c.err
}

// delay returns how long the history throttle delays an operation of some bytes with some bytes of
// data, unless released is closed first.
func (o *Outbox) delay(sub ids.Subgroup, op, data int) (_ time.Duration, released <-chan struct{}) {
	engaged, released := o.router.Throttled(sub)
	if !engaged {
		return 0, nil
	}
	return budget.Delay(budget.MetadataWeight*op + data), released
}

// throttle waits for a result of delay. The wait is short and cannot be interrupted: a program that
// receives many signals would otherwise escape the wait, or never finish it.
func (o *Outbox) throttle(ctx context.Context, delay time.Duration, released <-chan struct{}) {
	_ = index.NewScope(ctx).Wait(func(context.Context) error {
		o.tasks.Select(context.Background(), delay, released, nil, nil)
		return nil
	})
}

// Throttle delays an operation that bypasses the Outbox, for as long as Submit would.
func (o *Outbox) Throttle(ctx context.Context, sub ids.Subgroup, op []byte) {
	if delay, released := o.delay(sub, len(op), 0); delay > 0 {
		o.throttle(ctx, delay, released)
	}
}

// throttleWrite delays a write that needs a new entry. The write also pays for the data that has
// merged since the previous such write, because each of those writes is too small to be delayed.
func (o *Outbox) throttleWrite(ctx context.Context, w *Write) {
	o.mu.Lock()
	data := len(w.Data) + o.unpaid
	o.unpaid = 0
	o.mu.Unlock()
	sub := o.shardOf(w.Ino)
	if engaged, _ := o.router.Throttled(sub); !engaged {
		return
	}
	if delay, released := o.delay(sub, len(w.encode(false)), data); delay > 0 {
		o.throttle(ctx, delay, released)
	}
}
