package group

import (
	"bytes"
	"cmp"
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/statemachine"
)

// Unknown is the Step.Since of a replica that cannot tell up to when it has all changes.
const Unknown hlc.Timestamp = 1

// rewind executes the step Rewind. A Rewind with an attempt belongs before the step that makes the
// group the owner. If the group is the owner already, such a Rewind is a delayed copy, and would
// declare new changes as lost.
func (m *Machine) rewind(tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, step *Step, s *shard) errs.Kind {
	if step.Move != s.move || s.state == Absent || s.state == Incoming && step.Attempt != s.attempt ||
		s.state == Owned && step.Attempt != 0 {
		return errs.Stale
	}
	// The subgroup may lack the changes after since. An Incoming subgroup starts empty, and so
	// lacks all changes. A Sealed subgroup also lacks what the destination has accepted since the
	// Seal.
	//
	// loss identifies this loss, so that a repeated step does not rewind subgroup 0 twice.
	own := tx.Writer(system, at)
	since := step.Since
	loss := step.Since
	switch s.state {
	case Incoming:
		since = 0
	case Sealed:
		sealed, _ := own.Since(subKey(tableShard, sub))
		loss = cmp.Or(loss, sealed)
		since = min(loss, sealed)
	}
	repeated := sub == 0 && loss > Unknown && getNumber(own, []byte{tableLoss}) == uint64(loss)
	if app, ok := m.Application.(statemachine.Rewinder); ok && !repeated {
		app.Rewind(m.Format(), tx, sub, since, at, step.Seq)
	}
	if sub == 0 {
		putNumbers(own, []byte{tableLoss}, uint64(loss))
	}
	if s.state == Owned {
		putNumbers(own, []byte{tableRewound}, uint64(at))
		m.rewound.Store(int64(at))
	}
	return errs.OK
}

// revive executes the step Revive.
func (m *Machine) revive(tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, step *Step, s *shard) errs.Kind {
	if s.state != Owned && (s.state != Received && s.state != Sealed || step.Move != s.move) {
		return errs.Moved
	}
	if app, ok := m.Application.(statemachine.Rewinder); ok && sub != 0 {
		app.Revive(m.Format(), tx.Writer(sub, at), at, step.Seq)
	}
	if m.journal.begin(at) { // other routers must drop what they have cached
		m.journal.add(Change{At: at, Sub: sub}, nil)
	}
	return errs.OK
}

// Rewound returns when the group last continued from a replica that was out of date, or 0. It does
// not block.
func (r *Replica) Rewound() hlc.Timestamp { return hlc.Timestamp(r.machine.rewound.Load()) }

// Mark returns the application's mark, which is the Step.Seq for a Rewind of a subgroup other than
// 0. root is the durable state of subgroup 0. The filesystem's mark is the last inode number: it
// tells a shard which files existed at the time of the loss.
func (r *Replica) Mark(root index.Reader) uint64 {
	if app, ok := r.Application().(statemachine.Rewinder); ok {
		return app.Mark(root)
	}
	return 0
}

// An Assignment is what the cluster expects of a group and one subgroup.
type Assignment struct {
	Owns              bool   // the group is the owner
	Leaving, Arriving uint64 // the ID of a move from or to the group that is under way, or 0
	Mark              uint64 // the Mark of subgroup 0 after its last rewind on any replica, or 0
}

// HasReceived reports whether a move has given the replica a complete copy of a subgroup.
func (r *Replica) HasReceived(sub ids.Subgroup, move uint64) bool {
	s := getShard(r.Index.At(system, hlc.Latest), r.ID, sub)
	return s.move == move && (s.state == Received || s.state == Owned)
}

// ErrNoNamespace is the error of a Rewind that would have to start subgroup 0 empty.
var ErrNoNamespace = errs.New(errs.NotFound, "the replica is older than the arrival of the namespace in its group")

// Rewind reconciles an outdated replica, which now continues its group alone, with the rest of the
// cluster (GR8).
//
// Suppose that the replica was down for a day, and the other replicas are then lost. During that
// day subgroup 3 moved away, and subgroup 5 arrived. The replica must give up its old copy of
// subgroup 3, or that subgroup would have two owners. It must start subgroup 5 empty, or that
// subgroup would have no owner. And it must tell the application that subgroup 5, and the last day
// of all its other subgroups, are lost. Otherwise a program would read an empty or an old file
// without any error.
//
// Rewind returns once all of that is durable. No router may use the replica until then. After a
// crash the caller repeats Rewind with the same since, which becomes Step.Since. assigned describes
// each subgroup. remoteMark returns the Mark if another group owns subgroup 0.
func (r *Replica) Rewind(
	ctx context.Context, sched *tasks.Scheduler, since hlc.Timestamp,
	assigned func(ids.Subgroup) Assignment, remoteMark func(context.Context) (uint64, error),
) (err error) {
	mark := r.Mark(r.Index.At(0, hlc.Latest))
	hasRoot := assigned(0).Owns
	if s := r.State(0); hasRoot && (s == Absent || s == Incoming) {
		return ErrNoNamespace
	}
	if !hasRoot {
		if mark, err = remoteMark(ctx); err != nil {
			return err
		}
	}
	for sub := range ids.Subgroup(r.Engine.DataShards() + 1) {
		s := getShard(r.Index.At(system, hlc.Latest), r.ID, sub)
		a := assigned(sub)
		mark := mark
		if sub == 0 {
			mark = a.Mark
		} else if hasRoot && s.state == Owned {
			// The subgroup has gone back to the same moment as subgroup 0, so the two agree, and no
			// file is lost.
			mark = 0
		}
		steps := rewindSteps(s, a, mark)
		// Subgroup 0 was rewound earlier, and the replica may have missed the Revive for that.
		if a.Owns && !hasRoot && a.Mark > 0 {
			steps = append(steps, Step{Action: Revive, Seq: a.Mark})
		}
		// This group has subgroup 0, and a complete copy of sub that it does not own yet. The owner
		// of a subgroup normally gets the Revive, but here the owner is the source of the move,
		// which may be gone. So the copy gets a Revive of its own.
		if hasRoot && !a.Owns && s.state == Received && s.move == a.Arriving {
			steps = append(steps, Step{Action: Revive, Move: s.move, Seq: r.Mark(r.Index.At(0, hlc.Latest))})
		}
		for _, step := range steps {
			step.Since = since
			if err := r.run(ctx, sched, sub, step); err != nil {
				return errs.Wrap(errs.KindOf(err), err, "%s subgroup %d", actionNames[step.Action], sub)
			}
		}
	}
	return r.Sync(ctx, sched)
}

// rewindSteps returns the steps that bring a subgroup from the state s to its assignment.
//
// The step Rewind comes before the step that makes the group the owner. If the replica crashed
// between the two in the other order, the repetition would find an owned subgroup, and could not
// tell that the subgroup had been elsewhere. Nobody would ever declare that loss.
func rewindSteps(s shard, a Assignment, mark uint64) (steps []Step) {
	attempt := s.attempt + 1
	var actions []Action
	switch {
	case a.Owns && s.state == Owned:
	case a.Owns && s.state == Received: // the lost replicas may have activated and changed the subgroup
		actions = []Action{Rewind, Activate}
	case a.Arriving != 0 && (s.state != Owned || s.move == a.Arriving), s.state == Sealed && s.move == a.Leaving:
		return nil // a move that is under way completes or reverts by itself
	// The replica has missed the Seal of a move that is under way. If that move is reverted, this
	// outdated copy serves again, so its loss is declared now. The Unseal is for a copy that is
	// still sealed for an earlier move.
	case !a.Owns && a.Leaving != 0 && s.state.Readable():
		return []Step{
			{Action: Rewind, Move: s.move, Seq: mark}, {Action: Unseal, Move: s.move}, {Action: Seal, Move: a.Leaving},
		}
	case !a.Owns && s.state == Owned: // the move that the replica has missed had at least this ID
		return []Step{{Action: Seal, Move: s.move + 1}, {Action: Discard, Move: s.move + 1}}
	case !a.Owns: // the replica may have missed the Discard
		return []Step{{Action: Discard, Move: s.move}}
	case s.state == Sealed:
		actions = []Action{Rewind, Unseal}
	case s.state == Incoming:
		actions = []Action{Drop, Begin, Rewind, Complete, Activate}
	default:
		s.move++
		attempt = 1
		actions = []Action{Begin, Rewind, Complete, Activate}
	}
	for _, action := range actions {
		step := Step{Action: action, Move: s.move, Attempt: attempt}
		if action == Rewind {
			step.Seq = mark
			mark = 0
		}
		steps = append(steps, step)
	}
	// Drop forgets the pieces of the move that has brought the subgroup.
	return append(steps, Step{Action: Rewind, Move: s.move, Seq: mark}, Step{Action: Drop, Move: s.move})
}

// run submits a step at this replica, as often as it takes.
func (r *Replica) run(ctx context.Context, sched *tasks.Scheduler, sub ids.Subgroup, step Step) error {
	for {
		opts := shards.SubmitOptions{Admitted: true, Scheduler: sched}
		call, err := r.Engine.Submit(ctx, sub, step.Encode(), nil, opts)
		if err != nil {
			return err
		}
		sched.Expect(ctx, call.Ready)
		switch result, err := call.Wait(ctx); {
		case err != nil:
			return err
		case result.Kind != errs.OK:
			return result.Kind
		case !bytes.Equal(result.Body, []byte{1}):
			return nil
		}
	}
}
