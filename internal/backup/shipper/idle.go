package shipper

import (
	"context"
	"reflect"
	"slices"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
	"dfs/shards/group"
)

// An attempt that finds no change adds no round. Otherwise a year of idleness would leave a million
// objects, which every reader would have to list.
//
// But a reader must still learn that the chain reaches the attempt's cut (BS6). If the last change
// was on Friday, a restore of Sunday would otherwise fail as being in the future. So the
// coordinator stores an idle note, and deletes the older notes. The next round repeats the last
// idle cut in format.Round.After, and so makes all notes unnecessary.

// lockedIntervals is how many intervals pass between two notes in a store that refuses to delete them.
const lockedIntervals = 60

// A Note says what the coordinator has done about an idle round.
type Note struct {
	Stored bool // the store has a note with the round's cut
	Locked bool // the store has refused to delete an older note
}

// IsIdle reports whether a complete round adds nothing to the chain but a later cut.
func (c *Chain) IsIdle(r format.Round) bool {
	hasParts := slices.ContainsFunc(r.Runs, func(run format.Run) bool { return run.Parts > 0 })
	return c.Cut != 0 && r.Cut > c.Cut && c.Changed <= c.Cut && r.Thinned == 0 && !hasParts
}

// CommitIdle is like Commit, for an idle round. Chain.Stored advances only if the note was stored,
// because the status must not name a moment that a reader cannot find (BS6).
func (s *State) CommitIdle(c *Chain, n Note) {
	if n.Stored {
		c.Stored = c.Attempt
		c.Noted = true
	}
	if n.Locked {
		c.Locked = c.Attempt
	}
	s.reach(c, c.Attempt)
}

// isLocked reports whether the store has lately refused to delete a note of a chain.
func (s *State) isLocked(c *Chain) bool {
	return c.Cut < c.Locked+hlc.Timestamp(lockedIntervals*s.Interval)
}

// noteIdle stores the note for an idle round. Under object lock, old notes cannot be deleted and
// would pile up. noteIdle then stores only one note in lockedIntervals, unless dfs backup sync or
// the overtaking of an older chain needs the note.
func (s *Shipper) noteIdle(ctx context.Context, state *State, c *Chain, round format.Round) (Note, error) {
	target, err := s.open(state.BackupSettings)
	if err != nil {
		return Note{}, err
	}
	// If a copy of this cluster has added a round, readers would ignore the note, and restore the
	// copy's files. An idle cluster writes no round that could collide with that round, so it has
	// to look.
	next := c.ID.RoundName(c.Rounds)
	switch exists, err := store.Has(ctx, target, next); {
	case err != nil:
		return Note{}, err
	case exists:
		return Note{}, errWrittenByCopy(target, next)
	}
	if state.isLocked(c) && c.Stored >= max(state.Wanted, state.Latest) {
		return Note{}, nil
	}
	name := c.ID.NoteName(c.Rounds, round.Cut)
	round.Runs = nil
	if err := s.writeRound(ctx, state, round, name); err != nil {
		return Note{}, err
	}
	// Keep the previous note. A reader, or a program that copies the target, may have just listed
	// that note and be about to read it.
	err = s.deleteNotes(ctx, state, c, c.Stored)
	return Note{Stored: true, Locked: err != nil && store.Judge(err) != store.Again}, nil
}

// deleteNotes deletes the notes before a cut, unless the store has lately refused a deletion. It
// begins with the oldest note, whose object lock ends first.
func (s *Shipper) deleteNotes(ctx context.Context, state *State, c *Chain, before hlc.Timestamp) error {
	const maxDeletes = 100 // the next round waits for these deletions
	target, err := s.open(state.BackupSettings)
	if err != nil || state.isLocked(c) {
		return err
	}
	notes, err := target.List(ctx, c.ID.NotePrefix())
	notes = slices.DeleteFunc(notes, func(o store.Object) bool { return o.Name >= c.ID.NoteName(c.Rounds, before) })
	for i := 0; i < min(len(notes), maxDeletes) && err == nil; i++ {
		err = target.Delete(ctx, notes[i].Name)
	}
	return err
}

// isIdleThinning reports whether the run can leave out the new versions of the retention row, which has the given key.
//
// The cluster thins its history a hundred times a day, even if nobody writes. The chain can do without such a step if
// the step discards only moments that were uploaded before: the older row then promises more history than the cluster
// has, but no more than the chain has (BS1). The first step after each change is uploaded all the same. Otherwise a
// restore of a busy cluster would bring back all the history since the full backup.
func (r *run) isIdleThinning(key []byte) bool {
	x := r.replica.Index
	previous, exists := x.Since(ids.Namespace, key, r.chain.Cut)
	if !exists || previous <= r.chain.Changed || r.section.After != r.chain.Cut {
		return false
	}
	if retain.DiscardedBefore(x.At(ids.Namespace, r.report.Attempt)) > r.chain.Cut {
		return false
	}
	before, _ := retain.Retained(x.At(ids.Namespace, r.chain.Cut))
	for row := range group.Versions(x, ids.Namespace, key, r.chain.Cut, r.report.Attempt) {
		policy, _ := retain.Retained(x.At(ids.Namespace, row.Since))
		if !reflect.DeepEqual(policy, before) {
			return false
		}
	}
	return true
}
