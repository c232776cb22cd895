package router

import (
	"bytes"
	"context"
	"maps"
	"math"
	"slices"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/shards/group"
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

// Move copies subgroups with their history from source, a local replica of m.From, and passes their
// ownership to m.To (RT6). Afterwards the caller must update the routes, and may then call Drop.
//
// Move reports the bytes copied so far to progress. It calls commit before it seals the source.
// Until commit has succeeded the caller may abandon the move, for example after errs.NoSpace.
// From then on some member of m.From must repeat Move until it succeeds, because the subgroups may
// be unavailable meanwhile.
func (r *Router) Move(
	ctx context.Context, source *group.Replica, m Move, progress func(bytes int64), commit func(context.Context) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	mv := &mover{router: r, source: source, Move: m, progress: progress, cancel: cancel}
	if !mv.open() {
		return errs.New(errs.Unavailable, "the replica of group %d has stopped", source.ID)
	}
	defer mv.close()
	if err := mv.begin(ctx); err != nil {
		return err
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
	if err := commit(ctx); err != nil {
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

	attempt   uint64
	exports   []*export // the subgroups that the destination does not own yet
	copied    int64
	committed bool // the destination must take the rest even if it is full
}

// open acquires the source, and lets Detach cancel the move. The move may be waiting for the source's
// group, which may in turn be waiting for this replica to restart.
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
func (m *mover) begin(ctx context.Context) error {
	// A timestamp of the source orders the attempts. Any operation will do.
	p, err := m.router.control(ctx, m.From, 0, group.Fence{}.Encode(), nil, true)
	if err != nil {
		return err
	}
	m.attempt = uint64(p.at)
	for _, sub := range m.Shards {
		step := group.Step{Action: group.Begin, Move: m.ID, Attempt: m.attempt}
		_, err := m.router.control(ctx, m.To, sub, step.Encode(), nil, true)
		if errs.KindOf(err) == errs.NotEmpty {
			if _, err = m.router.drop(ctx, m.To, sub, m.ID, m.attempt); err == nil {
				_, err = m.router.control(ctx, m.To, sub, step.Encode(), nil, true)
			}
		}
		switch state := m.source.State(sub); {
		case errs.KindOf(err) == errs.Exists: // an earlier attempt has activated it
		case err != nil:
			return errs.Wrap(errs.KindOf(err), err, "begin to move subgroup %d to group %d", sub, m.To)
		default:
			m.committed = m.committed || state == group.Sealed
			m.exports = append(m.exports, &export{
				mover: m, sub: sub, dirty: m.source.Journal().Track(sub),
				records: map[uint64]bool{}, unversioned: map[string]bool{},
			})
		}
	}
	return nil
}

// syncSource waits until the local replica has applied all completed operations, and they are
// durable.
func (m *mover) syncSource(ctx context.Context) error {
	p, err := m.source.Engine.SyncAsync()
	if err == nil {
		m.router.await(ctx, p.Ready)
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

// finish seals the source, copies the rest and activates the destination. The router's clock
// carries the timestamps of the seals to the activations.
func (m *mover) finish(ctx context.Context) error {
	r := m.router
	m.committed = true
	err := m.stepAll(ctx, m.From, func(*export) group.Step { return group.Step{Action: group.Seal, Move: m.ID} })
	if err == nil {
		err = m.copyRound(ctx, true)
	}
	if err == nil {
		err = m.stepAll(ctx, m.To, func(e *export) group.Step { return e.step(group.Activate) })
	}
	for _, sub := range m.Shards {
		noData := func(e *export) bool { return e.sub == sub && len(e.records) == 0 }
		if err == nil && !slices.ContainsFunc(m.exports, noData) {
			_, err = r.drop(ctx, m.To, sub, m.ID, 0)
		}
	}
	if err != nil {
		return err
	}
	return r.confirm(ctx, m.Move)
}

// confirm waits until the destination durably owns the subgroups. It fails with errs.Moved if the
// destination has lost an activation in a crash.
func (r *Router) confirm(ctx context.Context, m Move) error {
	return r.requestAll(ctx, m.To, m.Shards, func(int) request { return request{verb: verbSync, limit: 1} })
}

// stepAll submits a step for each subgroup at once, and waits for all of them.
func (m *mover) stepAll(ctx context.Context, g ids.Group, stepOf func(*export) group.Step) error {
	var subs []ids.Subgroup
	for _, e := range m.exports {
		subs = append(subs, e.sub)
	}
	return m.router.requestAll(ctx, g, subs, func(i int) request {
		step := stepOf(m.exports[i])
		return request{verb: verbControl, flags: flagAdmitted, key: step.Encode()}
	})
}

// requestAll sends a request for each of subs at once, and waits for all of them.
func (r *Router) requestAll(ctx context.Context, g ids.Group, subs []ids.Subgroup, requestOf func(int) request) error {
	var replies []*reply
	r.mu.Lock()
	for i, sub := range subs {
		q := requestOf(i)
		q.sub = sub
		replies = append(replies, r.connLocked(g).requestLocked(q, false))
	}
	r.unlock()
	for i, reply := range replies {
		if _, err := reply.wait(ctx); err != nil {
			return errs.Wrap(errs.KindOf(err), err, "hand over subgroup %d in group %d", subs[i], g)
		}
	}
	return nil
}

// control submits an operation of package group, at least once, and waits for its result.
func (r *Router) control(
	ctx context.Context, g ids.Group, sub ids.Subgroup, op, data []byte, admitted bool,
) (*response, error) {
	q := request{verb: verbControl, sub: sub, key: op, data: data}
	if admitted {
		q.flags = flagAdmitted
	}
	return r.roundTrip(ctx, g, q)
}

// Drop deletes a subgroup that the group of replica does not own: the source's copy once the routes
// name the destination, or the destination's once the move was abandoned. moveID is that of the move
// (see group.Replica.LastMove). Drop fails with errs.Stale if a later move has begun.
func (r *Router) Drop(ctx context.Context, replica *group.Replica, sub ids.Subgroup, moveID uint64) error {
	return r.durably(ctx, replica.ID, func() (*response, error) {
		return r.drop(ctx, replica.ID, sub, moveID, math.MaxUint64)
	})
}

// durably repeats submit until the operation whose response it returns is durable in a group.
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

func (r *Router) drop(ctx context.Context, g ids.Group, sub ids.Subgroup, moveID, attempt uint64) (*response, error) {
	step := group.Step{Action: group.Drop, Move: moveID, Attempt: attempt}
	for {
		p, err := r.control(ctx, g, sub, step.Encode(), nil, true)
		if err != nil || !bytes.Equal(p.body, []byte{1}) {
			return p, err
		}
	}
}

// Fence ensures that no later operation of a node's or a client's mounts, up to an incarnation,
// takes effect in any group of the current routes. It waits until that is durable.
func (r *Router) Fence(ctx context.Context, origin ids.NodeID, mount uint32) error {
	groups, _ := r.Owners()
	groups = append(groups, slices.Collect(maps.Keys(r.Routes().Nodes))...)
	slices.Sort(groups)
	op := group.Fence{Origin: origin, Mount: mount}.Encode()
	for _, g := range slices.Compact(groups) {
		err := r.durably(ctx, g, func() (*response, error) { return r.control(ctx, g, 0, op, nil, true) })
		if err != nil && errs.KindOf(err) != errs.Moved { // a deleted group needs no fence
			return errs.Wrap(errs.KindOf(err), err, "fence node %d in group %d", origin, g)
		}
	}
	return nil
}
