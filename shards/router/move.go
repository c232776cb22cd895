package router

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/versionlog/record"
)

// A Move takes subgroups from one group to another.
type Move struct {
	ID       uint64 // at least 1, and higher than that of every earlier move of these subgroups
	From, To ids.Group
	Shards   []ids.Subgroup
}

const (
	// A move seals the source once a round has copied less than finalRoundImports times
	// Config.ImportBytes, or after maxRounds.
	finalRoundImports = 4
	maxRounds         = 8
)

// ErrMustRevert is part of the error of a move that cannot be completed by trying again, because a
// group has lost the effect of an earlier step.
var ErrMustRevert = errors.New("the move must be reverted")

// Move copies subgroups with their history from source, a local replica of m.From, to m.To (RT6).
// When Move succeeds, the source is sealed and the copy is complete and durable. The caller then
// records the new owner, calls Activate, and calls Discard for the source.
//
// Move reports the bytes copied so far to progress, and calls sealing before it seals the source.
// Until sealing has succeeded, the caller may simply abandon the move, for example after
// errs.NoSpace. From then on, perhaps no group serves the subgroups, so some member of m.From must
// either repeat Move or call Unseal. Before Unseal, that member must ensure that nobody will call
// Activate. Otherwise both groups would own the subgroups.
func (r *Router) Move(
	ctx context.Context, source *group.Replica, m Move, progress func(bytes int64), sealing func(context.Context) error,
) (err error) {
	stopped := errs.New(errs.Unavailable, "the replica of group %d has stopped", source.ID)
	ctx, cancel := context.WithCancelCause(ctx)
	defer func() {
		cancel(nil)
		if errors.Is(err, context.Canceled) && context.Cause(ctx) == stopped {
			err = stopped // dfs status shows this error, and "context canceled" would explain nothing
		}
	}()
	mv := &mover{router: r, source: source, Move: m, progress: progress, cancel: func() { cancel(stopped) }}
	if !mv.open() {
		return stopped
	}
	defer mv.close()
	if err := mv.begin(ctx); err != nil {
		return err
	}
	if err := mv.borrow(ctx); err != nil {
		return errs.Wrap(errs.KindOf(err), err, "find the data that group %d stores already", m.To)
	}
	for round := 0; round < maxRounds; round++ {
		before := mv.copied
		if err := mv.copyRound(ctx, false); err != nil {
			return err
		}
		if mv.copied-before < finalRoundImports*int64(r.cfg.ImportBytes) {
			break
		}
	}
	if err := sealing(ctx); err != nil {
		return err
	}
	return mv.finish(ctx)
}

// mover is one attempt of a move.
type mover struct {
	Move
	router   *Router
	source   *group.Replica
	progress func(bytes int64)
	cancel   context.CancelFunc

	attempt uint64
	exports []*export // the subgroups of which the destination has no complete copy
	copied  int64
	sealed  bool // callers are waiting, so even a full destination must take the rest

	importers map[uint64]ids.Subgroup   // for each copied record, the subgroup whose Import has the data
	erased    map[uint64][]record.Range // the parts of those records that the source had erased
	loans     loans
}

// open acquires the source replica, and registers the move so that Detach can cancel it. Without
// the cancellation there could be a deadlock: the move waits for the source's group, the group
// waits for this replica to restart, and the replica cannot close while the move has acquired it.
func (m *mover) open() bool {
	r := m.router
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.connLocked(m.source.ID).replica != m.source || !m.source.Acquire() {
		return false
	}
	r.movers = append(r.movers, m)
	return true
}

func (m *mover) close() {
	for _, e := range m.exports {
		e.dirty.Close()
	}
	m.source.Release()
	r := m.router
	r.mu.Lock()
	defer r.mu.Unlock()
	r.movers = slices.DeleteFunc(r.movers, func(o *mover) bool { return o == m })
}

// begin prepares the destination.
func (m *mover) begin(ctx context.Context) (err error) {
	if m.attempt, err = m.router.newAttempt(ctx, m.From); err != nil {
		return err
	}
	m.importers = map[uint64]ids.Subgroup{}
	m.erased = map[uint64][]record.Range{}
	for _, sub := range m.Shards {
		complete, err := m.router.begin(ctx, m.Move, sub, m.attempt)
		if err == nil && complete {
			err = m.checkSealed(ctx, sub)
		}
		if err != nil {
			return err
		}
		if !complete {
			m.sealed = m.sealed || m.source.State(sub) == group.Sealed
			m.exports = append(m.exports, &export{
				mover: m, sub: sub, dirty: m.source.Journal().Track(sub, math.MaxInt),
				records: map[uint64]bool{}, unversioned: map[string]bool{},
			})
		}
	}
	return nil
}

// checkSealed is called if an earlier attempt has left a complete copy of a subgroup in the
// destination. That attempt has sealed the source. If the source owns the subgroup nevertheless,
// its group has continued from an outdated replica that lacks the seal. The source may since have
// accepted writes that the copy lacks, so checkSealed fails with ErrMustRevert.
func (m *mover) checkSealed(ctx context.Context, sub ids.Subgroup) error {
	err := m.syncSource(ctx)
	if err == nil && m.source.State(sub) == group.Owned {
		err = errs.Wrap(errs.Stale, ErrMustRevert, "group %d owns subgroup %d again", m.From, sub)
	}
	return err
}

// newAttempt returns the number of a new attempt. The number is a new timestamp of g, so it exceeds
// the numbers that other members have got from g before.
func (r *Router) newAttempt(ctx context.Context, g ids.Group) (uint64, error) {
	at, err := r.Stamp(ctx, g)
	return uint64(at), err
}

// begin starts an attempt in the destination, and first deletes any rows that are left there. If an
// earlier attempt has completed its copy, begin only reports that.
func (r *Router) begin(ctx context.Context, m Move, sub ids.Subgroup, attempt uint64) (complete bool, err error) {
	step := group.Step{Action: group.Begin, Move: m.ID, Attempt: attempt}
	_, err = r.control(ctx, m.To, sub, step.Encode(), nil, true)
	if errs.KindOf(err) == errs.NotEmpty {
		if _, err = r.drop(ctx, m.To, sub, group.Step{Action: group.Drop, Move: m.ID, Attempt: attempt}); err == nil {
			_, err = r.control(ctx, m.To, sub, step.Encode(), nil, true)
		}
	}
	if err != nil && errs.KindOf(err) != errs.Exists {
		return false, errs.Wrap(errs.KindOf(err), err, "begin to move subgroup %d to group %d", sub, m.To)
	}
	return err != nil, nil
}

// syncSource waits until the local replica has applied all completed operations, and they are
// durable.
func (m *mover) syncSource(ctx context.Context) error {
	p, err := m.source.Engine.SyncAsync()
	if err == nil {
		m.router.cfg.Scheduler.Expect(ctx, p.Ready)
		_, err = p.Wait(ctx)
	}
	return err
}

// copyRound copies what the destination lacks of the operations completed so far.
func (m *mover) copyRound(ctx context.Context, last bool) error {
	if err := m.syncSource(ctx); err != nil {
		return err
	}
	upTo := m.source.Engine.Progress().Time
	for _, e := range m.exports {
		err := e.copyUpTo(ctx, upTo, last)
		if state := m.source.State(e.sub); err == nil && (!state.Readable() || last && state != group.Sealed) {
			err = errs.New(errs.Stale, "group %d no longer has it", m.From)
		}
		if err == nil {
			err = m.source.Index.Err()
		}
		if err != nil {
			return errs.Wrap(errs.KindOf(err), err, "copy subgroup %d to group %d", e.sub, m.To)
		}
	}
	return nil
}

// finish seals the source, copies the rest and completes the copy. The router's clock carries the
// timestamps of the seals to the destination, which therefore stamps its own operations later than
// all imported versions.
func (m *mover) finish(ctx context.Context) error {
	m.sealed = true
	var subs []ids.Subgroup
	for _, e := range m.exports {
		subs = append(subs, e.sub)
	}
	// The seal must be durable before the last round. Otherwise a crash could undo the seal, and
	// the source could accept a write that the round misses. To check the seal after the round
	// would not be enough, because a delayed Seal of an earlier attempt may have sealed the source
	// again.
	if err := m.router.Seal(ctx, Move{ID: m.ID, From: m.From, Shards: subs}); err != nil {
		return err
	}
	if err := m.copyRound(ctx, true); err != nil {
		return err
	}
	return m.router.stepDurably(ctx, m.To, m.Shards, func(sub ids.Subgroup) group.Step {
		if i := slices.Index(subs, sub); i >= 0 {
			return m.exports[i].step(group.Complete)
		}
		// An earlier attempt has completed this copy. Check that no crash has undone that step.
		return group.Step{Action: group.Complete, Move: m.ID}
	})
}

// stepFor returns the steps for an action that belongs to no attempt.
func (m Move) stepFor(action group.Action) func(ids.Subgroup) group.Step {
	return func(ids.Subgroup) group.Step { return group.Step{Action: action, Move: m.ID} }
}

// Activate makes m.To serve the copy that Move or Recreate has completed, and waits until that is
// durable. It may be repeated.
func (r *Router) Activate(ctx context.Context, m Move) error {
	if len(m.Shards) == 0 {
		return nil
	}
	err := r.stepDurably(ctx, m.To, m.Shards, m.stepFor(group.Activate))
	if errs.KindOf(err) == errs.Stale {
		return errs.Wrap(errs.Stale, ErrMustRevert, "group %d has no complete copy", m.To)
	}
	if err != nil {
		return err
	}
	// Drop the destination's table of imported pieces, which keeps their data from being erased.
	// The Drop must be durable, because nobody would repeat it after a crash.
	return r.durably(ctx, m.To, func() (last *response, err error) {
		for i := 0; i < len(m.Shards) && err == nil; i++ {
			last, err = r.drop(ctx, m.To, m.Shards[i], group.Step{Action: group.Drop, Move: m.ID})
		}
		return last, err
	})
}

// Unseal makes m.From serve the subgroups again, and waits until that is durable. It does not need
// m.To, and may be repeated.
func (r *Router) Unseal(ctx context.Context, m Move) error {
	return r.stepDurably(ctx, m.From, m.Shards, m.stepFor(group.Unseal))
}

// stepDurably is like stepAll, and waits until the steps are durable. It fails with errs.Fenced if
// the group has lost a step in a crash.
//
// A crash cuts off the end of a view, and later steps may succeed in the next view. So stepDurably
// checks the last version of each view, and not just the highest version.
func (r *Router) stepDurably(
	ctx context.Context, g ids.Group, subs []ids.Subgroup, stepOf func(ids.Subgroup) group.Step,
) error {
	versions, err := r.stepAll(ctx, g, subs, stepOf)
	slices.Sort(versions)
	for i, v := range versions {
		lastOfView := i+1 == len(versions) || versions[i+1].View() != v.View()
		if err == nil && lastOfView {
			_, err = r.roundTrip(ctx, g, request{verb: verbSync, version: v})
		}
	}
	return err
}

// stepAll submits a step for each of subs at once, waits for all of them, and returns their versions.
func (r *Router) stepAll(
	ctx context.Context, g ids.Group, subs []ids.Subgroup, stepOf func(ids.Subgroup) group.Step,
) (versions []ids.Version, err error) {
	var replies []*reply
	r.mu.Lock()
	for _, sub := range subs {
		step := stepOf(sub)
		step.Format = r.Format()
		q := request{verb: verbControl, flags: flagAdmitted, sub: sub, key: step.Encode()}
		replies = append(replies, r.connLocked(g).requestLocked(q, false))
	}
	r.unlock()
	for i, reply := range replies {
		p, err := reply.wait(ctx)
		if err != nil {
			return nil, errs.Wrap(errs.KindOf(err), err, "hand over subgroup %d in group %d", subs[i], g)
		}
		versions = append(versions, p.version)
	}
	return versions, nil
}

// control submits an operation of package group, and waits for its result. The operation belongs to
// no lane, so the group may apply it more than once.
func (r *Router) control(
	ctx context.Context, g ids.Group, sub ids.Subgroup, op, data []byte, admitted bool,
) (*response, error) {
	q := request{verb: verbControl, sub: sub, key: op, data: data}
	if admitted {
		q.flags = flagAdmitted
	}
	return r.roundTrip(ctx, g, q)
}

// Discard deletes the copy of a subgroup that a move has left in the group of replica: the source's
// after Activate, or the destination's once the move was abandoned. moveID is that of the move (see
// group.Replica.LastMove). Discard fails with errs.Stale if a later move has begun.
func (r *Router) Discard(ctx context.Context, replica *group.Replica, sub ids.Subgroup, moveID uint64) error {
	return r.durably(ctx, replica.ID, func() (*response, error) {
		// The source may have continued from an outdated replica that lacks the seal.
		if replica.State(sub) == group.Owned {
			seal := group.Step{Action: group.Seal, Move: moveID}
			if _, err := r.control(ctx, replica.ID, sub, seal.Encode(), nil, true); err != nil {
				return nil, err
			}
		}
		return r.drop(ctx, replica.ID, sub, group.Step{Action: group.Discard, Move: moveID})
	})
}

// durably calls submit, and waits until the operation whose response submit returns is durable in
// g. If a crash undoes the operation, durably calls submit again.
func (r *Router) durably(ctx context.Context, g ids.Group, submit func() (*response, error)) error {
	for {
		p, err := submit()
		if err != nil {
			return err
		}
		_, err = r.roundTrip(ctx, g, request{verb: verbSync, version: p.version})
		if errs.KindOf(err) != errs.Fenced || r.Err() != nil {
			return err
		}
	}
}

// drop repeats a Drop or a Discard until nothing is left.
func (r *Router) drop(ctx context.Context, g ids.Group, sub ids.Subgroup, step group.Step) (*response, error) {
	for {
		p, err := r.control(ctx, g, sub, step.Encode(), nil, true)
		if err != nil || !bytes.Equal(p.body, []byte{1}) {
			return p, err
		}
	}
}
