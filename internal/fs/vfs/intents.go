package vfs

import (
	"context"
	"slices"
	"sync"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// Other mounts may have leases on what this mount changes. Usually the mount just tries. If the
// namespace refuses the change with errs.Leased, the mount recalls the leases and repeats the
// change under an intent (repeatable).
//
// In two cases the mount must get the intent first. A data shard knows nothing of leases, and would
// accept a write to a file whose size another mount has cached. And if operations are submitted
// without waiting for each other (FS.Submit), a repetition of the first operation would take effect
// after the second.

// intend is a killable Leases.Intend. On success, the caller must call release.
func (s *operations) intend(ctx context.Context, claims ...namespace.Claim) error {
	if s.tryIntend(claims...) {
		return nil
	}
	return state.WaitKillable(ctx, func(ctx context.Context) error { return s.leases.Intend(ctx, claims...) })
}

func (s *operations) tryIntend(claims ...namespace.Claim) bool {
	return !s.needs(claims) || s.leases.TryIntend(claims...)
}

// needs reports whether any lease can conflict with claims. On a standalone mount, only the mount's
// own exclusive leases can conflict.
func (s *operations) needs(claims []namespace.Claim) bool {
	mayConflict := func(c namespace.Claim) bool { return !s.standalone || c.Parts == namespace.ExclusiveBelow }
	return slices.ContainsFunc(claims, mayConflict)
}

func (s *operations) release(claims ...namespace.Claim) {
	if s.needs(claims) {
		s.leases.Release(claims...)
	}
}

// intendToWrite gives a handle the intent for its writes. The handle keeps the intent until
// Release, so that later writes need no Intend.
func (fs *FS) intendToWrite(ctx index.Scope, h *Handle) error {
	if h.intends.Load() {
		return nil
	}
	claim := h.File.claim(namespace.Contents)
	err := fs.ops.intend(ctx, claim)
	if err == nil && h.intends.Swap(true) {
		fs.ops.release(claim)
	}
	// RestoreHandle calls intendToWrite in the background, so the handle may have been released
	// meanwhile. Nobody else would then end the intent.
	if h.released.Load() {
		fs.endIntent(h)
	}
	return err
}

// endIntent undoes intendToWrite. The handle's writes must have left the outbox (OX4).
func (fs *FS) endIntent(h *Handle) {
	h.released.Store(true)
	if h.intends.Swap(false) {
		fs.ops.release(h.File.claim(namespace.Contents))
	}
}

// contentsClaims returns the intents that an operation on a data shard needs.
func (s *operations) contentsClaims(ctx context.Context, encoded []byte) ([]namespace.Claim, error) {
	op, err := contents.Decode(encoded)
	if err != nil || s.standalone {
		return nil, nil // the shard refuses what is malformed
	}
	ino := op.Footprint().Written
	if times, ok := op.(contents.SetTimes); ok {
		ino = times.Ino
	}
	if ino == 0 {
		return nil, nil
	}
	if f := s.files.find(ino); f != nil && f.LeaseDir() != 0 {
		return []namespace.Claim{f.claim(namespace.Contents)}, nil
	}
	return index.ReadValue(ctx, func(ctx index.Scope) []namespace.Claim {
		inode, err := namespace.Stat(state.Draft(ctx, s.store, s.leases), ino)
		if err != nil {
			return nil // nobody caches a deleted file
		}
		return []namespace.Claim{namespace.ClaimFor(ino, &inode, namespace.Contents)}
	})
}

// requiredClaims returns the intents that send takes for an operation. An operation on the
// namespace needs none, because it can be repeated.
func (s *operations) requiredClaims(ctx context.Context, sub ids.Subgroup, op []byte) ([]namespace.Claim, error) {
	if sub == ids.Namespace {
		return nil, nil
	}
	return s.contentsClaims(ctx, op)
}

// allClaims returns the intents that keep any lease from refusing an operation. The operation then
// needs no repetition, and takes effect in the order of its submission.
func (s *operations) allClaims(ctx context.Context, sub ids.Subgroup, encoded []byte) ([]namespace.Claim, error) {
	if sub != ids.Namespace {
		return s.contentsClaims(ctx, encoded)
	}
	op, err := namespace.Decode(encoded)
	if err != nil || !namespace.TakesAuthor(encoded) {
		return nil, nil
	}
	return index.ReadValue(ctx, func(ctx index.Scope) []namespace.Claim {
		return namespace.ClaimsOf(s.store.Applied(ctx, ids.Namespace), op)
	})
}

// A repeatable is the Call of an operation that a lease may refuse.
type repeatable struct {
	first  state.Call
	ops    *operations
	op     []byte
	thread uint32 // of the caller
	maker  state.Maker

	once     sync.Once
	repeated chan struct{} // nil if first is final; otherwise closed once result and err are set
	result   state.Result
	err      error
}

// repeatIfLeased returns a Call for op that never fails with errs.Leased.
func (s *operations) repeatIfLeased(ctx context.Context, first state.Call, sub ids.Subgroup, op []byte) state.Call {
	if sub != ids.Namespace || !namespace.MayBeLeased(op) {
		return first
	}
	r := &repeatable{first: first, ops: s, op: op, maker: state.MakerOf(ctx)}
	if c, ok := ctx.(*state.Caller); ok {
		r.thread = c.Thread
	}
	return r
}

// inOrder undoes repeatIfLeased, for a caller that submits further operations without waiting. A
// repetition would take effect after those operations. The caller's intents keep leases away,
// unless the mount stalls for many seconds and loses the intents. The operation then fails with
// errs.Leased.
func inOrder(call state.Call) state.Call {
	if r, ok := call.(*repeatable); ok {
		return r.first
	}
	return call
}

// refused reports whether a lease has refused the first attempt, which must be ready. If so, the
// first call of refused starts the repetition.
func (r *repeatable) refused() bool {
	r.once.Do(func() {
		r.result, r.err = r.first.Wait(context.Background())
		if r.result.Kind == errs.Leased {
			r.repeated = make(chan struct{})
			r.ops.tasks.Start(func() {
				defer close(r.repeated)
				r.result, r.err = r.repeat(r.result)
			})
		}
	})
	return r.repeated != nil
}

// maxAttempts bounds the repetitions of an operation. The intents of earlier attempts are kept, so
// an attempt fails only if it meets a lease on yet another directory.
const maxAttempts = 100

// repeat recalls the leases that have refused the operation, and submits it again.
func (r *repeatable) repeat(res state.Result) (state.Result, error) {
	s := r.ops
	for attempts := 0; res.Kind == errs.Leased; attempts++ {
		if attempts == maxAttempts {
			return state.Result{}, errs.New(errs.IO, "leases have refused an operation %d times", attempts)
		}
		claims, err := namespace.DecodeConflicts(res.Body)
		if err == nil {
			err = s.leases.Recall(s.ctx, claims...)
		}
		if err == nil {
			defer s.leases.Release(claims...) // kept for all attempts, so that each gets further
		} else if state.KindOf(err) != errs.Stale { // errs.Stale: a file is gone, which the next attempt will find
			return state.Result{}, err
		}
		// A killed caller's request has been answered, and the kernel has unlocked the directory.
		// Later calls may have changed the directory since, and this operation must not take effect
		// after them.
		if s.threads.Killed(r.thread) {
			return state.Result{}, errs.New(errs.Interrupted, "the caller was killed during the recall of a lease")
		}
		call, err := s.pass(s.ctx, ids.Namespace, r.op, r.maker)
		if err == nil {
			res, err = call.Wait(s.ctx)
		}
		if err != nil {
			return state.Result{}, err
		}
	}
	return res, nil
}

// Ready implements Call.
func (r *repeatable) Ready() bool {
	return r.first.Ready() && (!r.refused() || tasks.Closed(r.repeated))
}

// Wait implements Call.
func (r *repeatable) Wait(ctx context.Context) (state.Result, error) {
	if _, err := r.first.Wait(ctx); err != nil {
		return state.Result{}, err
	}
	if r.refused() {
		if err := r.ops.store.Scheduler().Wait(ctx, r.repeated); err != nil {
			return state.Result{}, err
		}
	}
	return r.result, r.err
}

// Then implements Call.
func (r *repeatable) Then(fn func()) {
	r.first.Then(func() {
		if !r.refused() {
			fn()
			return
		}
		r.ops.tasks.Start(func() {
			_ = r.ops.store.Scheduler().Wait(context.Background(), r.repeated) // cannot fail
			fn()
		})
	})
}
