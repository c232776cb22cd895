package move

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/wire"
	"dfs/versionlog/record"
)

// A Mover takes the steps of moves through a node's router. Only Router is required.
type Mover struct {
	Router *router.Router
	// ImportBytes is how much data a move sends in one operation; default 1 MiB. A larger record of
	// the source is sent alone. The operation also has up to about ImportBytes/8 bytes of rows.
	ImportBytes int
	Scheduler   *tasks.Scheduler // nil for the Go runtime
}

func (mv Mover) importBytes() int { return cmp.Or(mv.ImportBytes, 1<<20) }

// A Spec says which subgroups a move takes from one group to another.
type Spec struct {
	ID       uint64 // at least 1, and higher than that of every earlier move of these subgroups
	From, To ids.Group
	Shards   []ids.Subgroup
}

const (
	// A move seals the source once a round has copied less than finalRoundImports times
	// Mover.ImportBytes, or after maxRounds.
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
func (mv Mover) Move(
	ctx context.Context, source *group.Replica, m Spec, progress func(bytes int64), sealing func(context.Context) error,
) (err error) {
	stopped := errs.New(errs.Unavailable, "the replica of group %d has stopped", source.ID)
	ctx, cancel := context.WithCancelCause(ctx)
	defer func() {
		cancel(nil)
		if errors.Is(err, context.Canceled) && context.Cause(ctx) == stopped {
			err = stopped // dfs status shows this error, and "context canceled" would explain nothing
		}
	}()
	release, ok := mv.Router.Hold(source, func() { cancel(stopped) })
	if !ok {
		return stopped
	}
	defer release()
	t := &transfer{Spec: m, mover: mv, source: source, progress: progress}
	defer t.close()
	if err := t.begin(ctx); err != nil {
		return err
	}
	if err := t.borrow(ctx); err != nil {
		return errs.Wrap(errs.KindOf(err), err, "find the data that group %d stores already", m.To)
	}
	for round := 0; round < maxRounds; round++ {
		before := t.copied
		if err := t.copyRound(ctx, false); err != nil {
			return err
		}
		if t.copied-before < finalRoundImports*int64(mv.importBytes()) {
			break
		}
	}
	if err := sealing(ctx); err != nil {
		return err
	}
	return t.finish(ctx)
}

// A transfer is one attempt of a move.
type transfer struct {
	Spec
	mover    Mover
	source   *group.Replica
	progress func(bytes int64)

	attempt uint64
	exports []*export // the subgroups of which the destination has no complete copy
	copied  int64
	sealed  bool // callers are waiting, so even a full destination must take the rest

	importers map[uint64]ids.Subgroup   // for each copied record, the subgroup whose Import has the data
	erased    map[uint64][]record.Range // the parts of those records that the source had erased
	loans     loans
}

func (m *transfer) close() {
	for _, e := range m.exports {
		e.dirty.Close()
	}
}

// begin prepares the destination.
func (m *transfer) begin(ctx context.Context) (err error) {
	if m.attempt, err = m.mover.newAttempt(ctx, m.From); err != nil {
		return err
	}
	m.importers = map[uint64]ids.Subgroup{}
	m.erased = map[uint64][]record.Range{}
	for _, sub := range m.Shards {
		complete, err := m.mover.begin(ctx, m.Spec, sub, m.attempt)
		if err == nil && complete {
			err = m.checkSealed(ctx, sub)
		}
		if err != nil {
			return err
		}
		if !complete {
			m.sealed = m.sealed || m.source.State(sub) == group.Sealed
			m.exports = append(m.exports, &export{
				transfer: m, sub: sub, dirty: m.source.Journal().Track(sub, math.MaxInt),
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
func (m *transfer) checkSealed(ctx context.Context, sub ids.Subgroup) error {
	err := m.syncSource(ctx)
	if err == nil && m.source.State(sub) == group.Owned {
		err = errs.Wrap(errs.Stale, ErrMustRevert, "group %d owns subgroup %d again", m.From, sub)
	}
	return err
}

// newAttempt returns the number of a new attempt. The number is a new timestamp of g, so it exceeds
// the numbers that other members have got from g before.
func (mv Mover) newAttempt(ctx context.Context, g ids.Group) (uint64, error) {
	at, err := mv.Stamp(ctx, g)
	return uint64(at), err
}

// begin starts an attempt in the destination, and first deletes any rows that are left there. If an
// earlier attempt has completed its copy, begin only reports that.
func (mv Mover) begin(ctx context.Context, m Spec, sub ids.Subgroup, attempt uint64) (complete bool, err error) {
	step := group.Step{Action: group.Begin, Move: m.ID, Attempt: attempt}
	_, err = mv.Router.Direct(m.To).Control(ctx, sub, step.Encode(), nil, true)
	if errs.KindOf(err) == errs.NotEmpty {
		if _, err = mv.drop(ctx, m.To, sub, group.Step{Action: group.Drop, Move: m.ID, Attempt: attempt}); err == nil {
			_, err = mv.Router.Direct(m.To).Control(ctx, sub, step.Encode(), nil, true)
		}
	}
	if err != nil && errs.KindOf(err) != errs.Exists {
		return false, errs.Wrap(errs.KindOf(err), err, "begin to move subgroup %d to group %d", sub, m.To)
	}
	return err != nil, nil
}

func (m *transfer) syncSource(ctx context.Context) error {
	return m.source.Sync(ctx, m.mover.Scheduler)
}

// copyRound copies what the destination lacks of the operations completed so far.
func (m *transfer) copyRound(ctx context.Context, last bool) error {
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
func (m *transfer) finish(ctx context.Context) error {
	m.sealed = true
	var subs []ids.Subgroup
	for _, e := range m.exports {
		subs = append(subs, e.sub)
	}
	// The seal must be durable before the last round. Otherwise a crash could undo the seal, and
	// the source could accept a write that the round misses. To check the seal after the round
	// would not be enough, because a delayed Seal of an earlier attempt may have sealed the source
	// again.
	if err := m.mover.Seal(ctx, Spec{ID: m.ID, From: m.From, Shards: subs}); err != nil {
		return err
	}
	if err := m.copyRound(ctx, true); err != nil {
		return err
	}
	return m.mover.stepDurably(ctx, m.To, m.Shards, func(sub ids.Subgroup) group.Step {
		if i := slices.Index(subs, sub); i >= 0 {
			return m.exports[i].step(group.Complete)
		}
		// An earlier attempt has completed this copy. Check that no crash has undone that step.
		return group.Step{Action: group.Complete, Move: m.ID}
	})
}

// stepFor returns the steps for an action that belongs to no attempt.
func (m Spec) stepFor(action group.Action) func(ids.Subgroup) group.Step {
	return func(ids.Subgroup) group.Step { return group.Step{Action: action, Move: m.ID} }
}

// Activate makes m.To serve the copy that Move or Recreate has completed, and waits until that is
// durable. It may be repeated.
func (mv Mover) Activate(ctx context.Context, m Spec) error {
	if len(m.Shards) == 0 {
		return nil
	}
	err := mv.stepDurably(ctx, m.To, m.Shards, m.stepFor(group.Activate))
	if errs.KindOf(err) == errs.Stale {
		return errs.Wrap(errs.Stale, ErrMustRevert, "group %d has no complete copy", m.To)
	}
	if err != nil {
		return err
	}
	// Drop the destination's table of imported pieces, which keeps their data from being erased.
	// The Drop must be durable, because nobody would repeat it after a crash.
	return mv.Router.Direct(m.To).Durably(ctx, func() (last *wire.Response, err error) {
		for i := 0; i < len(m.Shards) && err == nil; i++ {
			last, err = mv.drop(ctx, m.To, m.Shards[i], group.Step{Action: group.Drop, Move: m.ID})
		}
		return last, err
	})
}

// Unseal makes m.From serve the subgroups again, and waits until that is durable. It does not need
// m.To, and may be repeated.
func (mv Mover) Unseal(ctx context.Context, m Spec) error {
	return mv.stepDurably(ctx, m.From, m.Shards, m.stepFor(group.Unseal))
}

// stepDurably is like stepAll, and waits until the steps are durable. It fails with errs.Fenced if
// the group has lost a step in a crash.
//
// A crash cuts off the end of a view, and later steps may succeed in the next view. So stepDurably
// checks the last version of each view, and not just the highest version.
func (mv Mover) stepDurably(
	ctx context.Context, g ids.Group, subs []ids.Subgroup, stepOf func(ids.Subgroup) group.Step,
) error {
	versions, err := mv.stepAll(ctx, g, subs, stepOf)
	slices.Sort(versions)
	for i, v := range versions {
		lastOfView := i+1 == len(versions) || versions[i+1].View() != v.View()
		if err == nil && lastOfView {
			err = mv.Router.Direct(g).Sync(ctx, v)
		}
	}
	return err
}

// stepAll submits a step for each of subs at once, waits for all of them, and returns their versions.
func (mv Mover) stepAll(
	ctx context.Context, g ids.Group, subs []ids.Subgroup, stepOf func(ids.Subgroup) group.Step,
) (versions []ids.Version, err error) {
	var requests []wire.Request
	for _, sub := range subs {
		step := stepOf(sub)
		step.Format = mv.Router.Format()
		requests = append(requests, wire.Request{
			Verb: wire.VerbControl, Flags: wire.FlagAdmitted, Sub: sub, Key: step.Encode(),
		})
	}
	responses, err := mv.Router.Direct(g).AskAll(ctx, requests)
	if err != nil {
		return nil, errs.Wrap(errs.KindOf(err), err, "hand over subgroup %d in group %d", subs[len(responses)], g)
	}
	for _, p := range responses {
		versions = append(versions, p.Version)
	}
	return versions, nil
}

// Discard deletes the copy of a subgroup that a move has left in the group of replica: the source's
// after Activate, or the destination's once the move was abandoned. moveID is that of the move (see
// group.Replica.LastMove). Discard fails with errs.Stale if a later move has begun.
func (mv Mover) Discard(ctx context.Context, replica *group.Replica, sub ids.Subgroup, moveID uint64) error {
	return mv.Router.Direct(replica.ID).Durably(ctx, func() (*wire.Response, error) {
		// The source may have continued from an outdated replica that lacks the seal.
		if replica.State(sub) == group.Owned {
			seal := group.Step{Action: group.Seal, Move: moveID}
			if _, err := mv.Router.Direct(replica.ID).Control(ctx, sub, seal.Encode(), nil, true); err != nil {
				return nil, err
			}
		}
		return mv.drop(ctx, replica.ID, sub, group.Step{Action: group.Discard, Move: moveID})
	})
}

// drop repeats a Drop or a Discard until nothing is left.
func (mv Mover) drop(ctx context.Context, g ids.Group, sub ids.Subgroup, step group.Step) (*wire.Response, error) {
	for {
		p, err := mv.Router.Direct(g).Control(ctx, sub, step.Encode(), nil, true)
		if err != nil || !bytes.Equal(p.Body, []byte{1}) {
			return p, err
		}
	}
}
