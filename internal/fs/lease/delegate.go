package lease

import (
	"context"
	"slices"

	"dfs/internal/fs/outbox/batch"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// A Sender has the steps of a batch.Queue applied. It is an outbox.WriteBack, which documents the
// methods. The Holder never calls them with its mutex held.
type Sender interface {
	Hurry()
	Drain(context.Context) error
	AwaitCreated(context.Context, ids.Ino) error
}

// A Delegate is a Holder as seen by the code that queues changes under its exclusive leases. It is safe
// for concurrent use, and only Acquire blocks.
type Delegate struct{ holder *Holder }

// Delegate lets the mount queue changes. The Holder returns no exclusive lease before the sender has
// emptied the queue. Call Delegate at most once, before the Holder is in use.
func (h *Holder) Delegate(queue *batch.Queue, sender Sender) *Delegate {
	h.queue = queue
	h.sender = sender
	return &Delegate{h}
}

// WritesBack reports whether the Holder has a Delegate.
func (h *Holder) WritesBack() bool { return h.sender != nil }

// Draft returns the applied state of the namespace with the queued changes on top. The reader is
// linearizable for a claim while Remaining is positive (LE1).
func (h *Holder) Draft(ctx index.Scope) index.Reader { return h.queue.Draft(ctx, h.router) }

// IsDrained reports whether nothing is queued.
func (h *Holder) IsDrained() bool { return h.queue.IsEmpty() }

// Drain is Sender.Drain.
func (h *Holder) Drain(ctx context.Context) error {
	if h.IsDrained() {
		return nil
	}
	return h.sender.Drain(ctx)
}

func (h *Holder) isQueued(ino ids.Ino) bool { return h.queue.Creates(ino) }

func (h *Holder) awaitCreated(ctx context.Context, ino ids.Ino) error {
	if !h.isQueued(ino) {
		return nil
	}
	return h.sender.AwaitCreated(ctx, ino)
}

// isDraftCurrent reports whether no direct operation on the namespace is in flight. The draft would
// lack such an operation. A direct operation starts only after the queue has been applied, and no step
// is queued beside it. So none is in flight while anything is queued.
func (h *Holder) isDraftCurrent() bool {
	return !h.queue.IsEmpty() || h.router.IsSettled(ids.Namespace)
}

// IsDraftCurrent reports whether the draft has all operations that the mount has submitted.
func (d *Delegate) IsDraftCurrent() bool { return d.holder.isDraftCurrent() }

// MayHave reports whether the mount has the exclusive leases on some directories, or may ask for them.
func (d *Delegate) MayHave(dirs []ids.Ino) bool {
	h := d.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	return !slices.ContainsFunc(dirs, func(dir ids.Ino) bool {
		return !h.delegation.has(dir) && (h.cfg.Monotonic() < h.acquireAfter || h.wantedLocked(exclusive(dir)) == 0)
	})
}

// Missing returns those of some directories on which the mount has no exclusive lease.
func (d *Delegate) Missing(dirs []ids.Ino) []ids.Ino {
	h := d.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(dirs), h.delegation.has)
}

// Acquire asks for what a call needs, and waits for up to 200 ms. It reports whether a request has
// ended meanwhile, so that the caller should look again. It fails only if ctx ends.
func (d *Delegate) Acquire(ctx index.Scope, w Wish) (ended bool, err error) {
	h := d.holder
	h.mu.Lock()
	h.startAcquireLocked(w)
	h.mu.Unlock()
	err = ctx.Wait(func(ctx context.Context) error {
		limited, cancel := h.tasks.WithTimeout(ctx, acquirePatience)
		defer cancel()
		h.mu.Lock()
		defer h.mu.Unlock()
		ended = h.tasks.Until(limited, &h.mu, &h.changed, func() bool { return !h.acquiring }) == nil
		if !ended && ctx.Err() != nil {
			return tasks.Interrupted(ctx)
		}
		return nil
	})
	return ended, err
}

// A Grant is what the exclusive leases give to one step. Its fields are zero if the mount has none.
type Grant struct {
	Quota ids.Quota
	Ino   ids.Ino       // an unused inode number, or 0
	Skew  hlc.Timestamp // added to Config.Physical, it gives the namespace's time

	version uint64 // Holder.grants
}

// Grant returns the Grant for the next step. Its inode number is in one of some shards.
func (d *Delegate) Grant(shards namespace.ShardSet) Grant {
	h := d.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	g := Grant{version: h.grants}
	if held := h.delegation; held != nil {
		g.Quota = held.quota
		g.Ino = held.numbers.First(shards)
		g.Skew = held.skew
	}
	return g
}

// IsUnchanged reports whether the mount has gained or lost no exclusive lease since a Grant. A lease
// does not cover a row that was read before its grant.
func (d *Delegate) IsUnchanged(g Grant) bool {
	d.holder.mu.Lock()
	defer d.holder.mu.Unlock()
	return d.holder.grants == g.version
}

// IsValid reports whether the term of the exclusive leases is running, and the mount is not returning them.
func (d *Delegate) IsValid() bool {
	d.holder.mu.Lock()
	defer d.holder.mu.Unlock()
	return d.holder.isDelegateLocked()
}

func (h *Holder) isDelegateLocked() bool {
	return h.delegation != nil && !h.delegation.ending && h.termLocked() > 0
}

// A Use describes a step that is being queued.
type Use struct {
	BeginsBatch bool
	Create      *namespace.Create // nil unless the step creates the inode Ino
	Ino         ids.Ino
}

// Use calls add, which must put a step into the queue, and consumes what the step takes from its Grant.
// If the step begins a batch, add gets that batch. No recall is answered during the call. Use returns
// false instead unless IsUnchanged and IsValid hold.
func (d *Delegate) Use(g Grant, use Use, add func(namespace.Batch)) bool {
	h := d.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.grants != g.version || !h.isDelegateLocked() {
		return false
	}
	held := h.delegation
	held.used = h.cfg.Monotonic()
	add(namespace.Batch{Holder: h.cfg.Self, Number: held.batches})
	if use.BeginsBatch {
		held.batches++
	}
	if create := use.Create; create != nil {
		held.numbers = held.numbers.After(use.Ino)
		if create.Mode&namespace.ModeType == namespace.Directory.Mode() {
			held.dirs[use.Ino] = held.dirs[create.Parent]
		}
	}
	return true
}

// Touch reports whether the term is running, so that the queued contents of a new file may change.
func (d *Delegate) Touch() bool {
	h := d.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.delegation == nil {
		return false
	}
	h.delegation.used = h.cfg.Monotonic()
	return h.termLocked() > 0
}

// End makes the mount queue nothing more, and return its exclusive leases. The queue must not be empty.
func (d *Delegate) End() {
	h := d.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	h.delegation.ending = true
	h.jobs.StartLocked(&h.reviewer)
}

// Applied must be called when batches have left the queue. parent is the directory in which the burst
// is likely to create further inodes, or 0.
func (d *Delegate) Applied(parent ids.Ino) {
	h := d.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	h.changed.Broadcast()
	if parent == 0 || h.delegation.ending {
		return
	}
	if len(h.delegation.numbers) < 2 {
		h.startAcquireLocked(Wish{Numbers: true})
	}
	// If the router's cache has dropped the entries of the directory in use, each new name would cost a round trip.
	h.tasks.Go(func() { h.prefetch.FetchListings(index.NewScope(context.Background()), []ids.Ino{parent}) })
}
