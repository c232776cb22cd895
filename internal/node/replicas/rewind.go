package replicas

import (
	"context"
	"errors"
	"reflect"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// A replica that was out of date takes over if the operator has given up all current ones. The group
// then goes back in time, and the rest of the cluster does not. So the replica first runs hidden from
// the router, for group.Replica.Rewind (RH3).

// prepareRewind durably notes that the replica will need a rewind, if a is such a takeover. It undoes
// that if the takeover has not happened.
//
// A replica whose state file is damaged may have lost that note. If the group has another member, no
// rewind is due (RH3), and the replica joins like a new replica. A sole member cannot tell. Without its
// rewind it would serve old files as current, so it fails until the operator has decided.
func (k *supervisor) prepareRewind(in arbiter.Input, a arbiter.Action) error {
	self := k.core.Self
	epoch := k.state.Rewind
	alone := slices.Equal(a.Record.Members, []ids.NodeID{self})
	rolledBack := k.state.RolledBack && in.Standing != nil && in.Standing.View.ID == 0 // or it has caught up since
	switch {
	case a.Kind == arbiter.Adopt && alone && k.state.Damage != nil:
		return k.state.Damage
	case a.Kind == arbiter.Put && alone && a.Record.Epoch > in.Record.Epoch &&
		(rolledBack || !slices.Contains(in.Record.Members, self)):
		epoch = a.Record.Epoch
	case a.Kind == arbiter.Adopt && !alone, a.Kind == arbiter.Confirm && !k.mustRewind():
		epoch = 0
	}
	if epoch == k.state.Rewind {
		return nil
	}
	if epoch == 0 {
		return k.setRewind(0, 0)
	}
	return k.setRewind(epoch, k.state.Since)
}

func (k *supervisor) setRewind(epoch uint32, since hlc.Timestamp) error {
	err := k.dir.SetRewind(epoch, since)
	if err == nil {
		k.state.Rewind = epoch
		k.state.Since = since
	}
	return err
}

// noteLastChange durably notes up to when a hidden replica that has not started yet has all changes.
// Its log no longer tells after the first step of the rewind.
func (k *supervisor) noteLastChange(r *Replica) (err error) {
	if k.state.Since == 0 {
		err = k.setRewind(k.state.Rewind, max(r.Engine.Progress().Time, group.Unknown))
	}
	r.since = k.state.Since
	return err
}

// mustRewind reports whether the replica has taken over although it was out of date.
func (k *supervisor) mustRewind() bool { return k.state.Rewind != 0 && k.state.Rewind <= k.state.Epoch }

// rewind is the only task of a hidden replica. It stops the replica when it is done or has failed.
func (h *Host) rewind(ctx context.Context, r *Replica) {
	r.Logger.Warn("continuing from a replica that was out of date; later changes in this group are lost",
		"after", r.since)
	err := registry.NoteGivenUp(ctx, h.cfg.Registry)
	if err == nil {
		err = h.cfg.AwaitLayout(ctx, r.Replica)
	}
	for again := err == nil; again; again = errors.Is(err, errReassigned) {
		err = h.tryRewind(ctx, r)
	}
	if err == nil {
		err = r.dir.SetRewind(0, 0)
	}
	if err != nil && ctx.Err() == nil { // a replica that is being stopped has not failed, and rewinds at its next start
		r.Engine.Abandon(err)
	} else {
		r.stop()
	}
}

var errReassigned = errors.New("the layout has changed during the rewind")

// tryRewind rewinds r for the present layout. It fails with errReassigned if that changes for r's group.
// The rewind might otherwise wait for a subgroup that a reverted move has given to r itself.
func (h *Host) tryRewind(ctx context.Context, r *Replica) error {
	layout, err := h.settleArrivals(ctx, r)
	if err != nil {
		return err
	}
	plan := planRewind(layout, r)
	attempt, cancel := context.WithCancel(ctx)
	watcher := tasks.Group{Scheduler: h.cfg.Scheduler}
	watcher.Go(func() {
		for attempt.Err() == nil {
			snapshot, changed := h.cfg.Registry.Snapshot()
			now, _ := registry.Get[placement.Layout](snapshot, placement.LayoutKey)
			now.Mark = layout.Mark
			if !reflect.DeepEqual(planRewind(now, r), plan) { // Revive raises the mark
				cancel()
			}
			h.cfg.Scheduler.Select(attempt, 0, changed, nil, nil)
		}
	})
	ownMark := func() uint64 { return r.Mark(r.Index.At(ids.Namespace, hlc.Latest)) }
	err = r.Rewind(attempt, h.cfg.Scheduler, r.since, func(sub ids.Subgroup) group.Assignment { return plan.assigned[sub] },
		func(ctx context.Context) (uint64, error) {
			if plan.inherits {
				return max(ownMark(), layout.Mark), nil
			}
			return h.cfg.Mark(ctx, r.Replica)
		})
	if err == nil && plan.assigned[ids.Namespace].Owns {
		err = h.cfg.Revive(attempt, plan.others, ownMark())
	}
	if err != nil && attempt.Err() != nil && ctx.Err() == nil {
		err = errReassigned
	}
	cancel()
	watcher.Wait()
	return err
}

// A rewindPlan is what a layout requires of a rewind.
type rewindPlan struct {
	assigned []group.Assignment // by subgroup
	others   []ids.Subgroup     // the subgroups that other groups serve, or will
	// inherits says that the namespace is moving here from a group that is gone. It cannot be read before
	// the rewind is over, and unless the replica has a complete copy it never will be.
	inherits bool
}

func planRewind(layout placement.Layout, r *Replica) (p rewindPlan) {
	for sub := range ids.Subgroup(r.Engine.DataShards() + 1) {
		a := group.Assignment{Owns: layout.OwnerOf(sub) == r.ID, Mark: layout.Mark}
		served := !a.Owns
		for _, m := range layout.Moves {
			switch {
			case !m.Active() || !slices.Contains(m.Shards, sub):
			case m.From == r.ID && m.Phase != placement.Reverting: // or the lost replicas may have served again
				a.Leaving = m.ID
			case m.To == r.ID:
				// without a source, it waits for r
				a.Arriving = m.ID
				served = served && !m.Lost
				p.inherits = p.inherits || m.Lost && sub == ids.Namespace
			}
		}
		p.assigned = append(p.assigned, a)
		if served {
			p.others = append(p.others, sub)
		}
	}
	return p
}

// settleArrivals applies settleMoves to the layout in the registry, and returns the result.
func (h *Host) settleArrivals(ctx context.Context, r *Replica) (layout placement.Layout, err error) {
	err = registry.Update(ctx, h.cfg.Registry, placement.LayoutKey, func(l *placement.Layout) (*placement.Layout, error) {
		if l == nil {
			return nil, nil
		}
		settleMoves(l, r.ID, r.HasReceived)
		layout = *l
		return l, nil
	})
	return layout, err
}

// settleMoves decides the moves to a group that must rewind, if their sources may have stopped serving. It reverts a
// move of which the group has no complete copy, because the source still has one. Otherwise it makes the group the owner.
//
// No such move may stay undecided. The mover cannot reach a hidden replica, and the rewind may wait for the sealed
// subgroups: a namespace has to revive them, and a data shard has to read the namespace.
func settleMoves(l *placement.Layout, g ids.Group, hasReceived func(sub ids.Subgroup, move uint64) bool) {
	for _, m := range l.Moves {
		lacks := func(sub ids.Subgroup) bool { return !hasReceived(sub, m.ID) }
		sealed := m.Phase == placement.Activating || m.Phase == placement.Sealing && !m.Lost
		switch {
		case m.To != g || !sealed:
		case slices.ContainsFunc(m.Shards, lacks):
			l.Advance(m.ID, placement.Reverting, 0)
		default:
			l.Advance(m.ID, placement.Activating, 0)
		}
	}
}
