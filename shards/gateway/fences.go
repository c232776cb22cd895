package gateway

import (
	"context"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// A FenceRegistry has the fences of the cluster.
type FenceRegistry interface {
	// List returns the fences. The entry for group.SkipCounter comes last, so that a group gets the
	// new count only after the fences that the count stands for. If current is set, List waits
	// until it has all fences that were recorded before the call.
	List(ctx context.Context, current bool) ([]group.Fence, error)
	// Skip raises the value of group.SkipCounter, and returns it.
	Skip(ctx context.Context) (uint32, error)
}

// mayLackFences reports whether the group's fences must be compared with the registry before q is
// served. Every new session compares them, even if its router knows of no skip. A fenced mount is
// thus stopped as soon as a skipped group is back.
func (s *Session) mayLackFences(q *wire.Request) bool {
	return q.Verb == wire.VerbOpen || q.Verb == wire.VerbSync && q.Skipped > s.replica.SkippedFences()
}

// syncFenced submits the fences that the group lacks, and then calls sync.
func (s *Session) syncFenced(q *wire.Request) {
	if err := s.applyFences(q.Skipped); err != nil {
		s.fail(q, err)
	} else {
		s.sync(q)
	}
}

// applyFences gives the group the fences of the registry. skipped is the router's value of group.SkipCounter.
func (s *Session) applyFences(skipped uint32) error {
	ctx := s.Context()
	behind := skipped > s.replica.SkippedFences()
	fences, err := s.gateway.cfg.Fences.List(ctx, behind)
	if err != nil {
		return errs.Wrap(errs.Unavailable, err, "list the fences")
	}
	reaches := func(f group.Fence) bool { return f.Origin == group.SkipCounter && f.Mount >= skipped }
	// A node has its count from a group, whose own node is about to restore that count. A client may have
	// its count from before a forced recovery, and would wait for ever.
	if behind && s.origin.IsClient() && !slices.ContainsFunc(fences, reaches) {
		return errs.New(errs.Fenced, "the cluster was recovered by force, and has lost changes that this mount had seen")
	}
	if !s.replica.Acquire() {
		return errClosed
	}
	fences = slices.DeleteFunc(fences, s.replica.HasFence)
	s.replica.Release()
	opts := shards.SubmitOptions{Admitted: true, Scheduler: s.gateway.cfg.Scheduler}
	for _, fence := range fences { // sync waits until they are applied
		if _, err := s.replica.Engine.Submit(ctx, 0, fence.Encode(), nil, opts); err != nil {
			return err
		}
	}
	return nil
}
