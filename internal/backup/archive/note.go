package archive

import (
	"context"
	"errors"
	"slices"

	"dfs/internal/backup/format"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// A note is what the latest intact idle note of a chain says: that some number of rounds reach a cut.
type note struct {
	rounds int
	cut    hlc.Timestamp
	damage error // why a later note could not be used, or nil
}

// fetchNote sets c.note. An idle cluster replaces its notes all the time, so fetchNote starts over
// if a listed note disappears.
func (c *chain) fetchNote(ctx context.Context) error {
	const attempts = 12
	err := errVanished
	for i := 0; i < attempts && errors.Is(err, errVanished); i++ {
		c.note, err = c.readNote(ctx)
	}
	return err
}

func (c *chain) readNote(ctx context.Context) (n note, _ error) {
	listed, err := c.Store.List(ctx, c.id.NotePrefix())
	if err != nil {
		return n, err
	}
	for _, o := range slices.Backward(listed) {
		rounds, ok := c.id.ParseNoteName(o.Name)
		if !ok || !c.shows(o) {
			continue
		}
		r, err := readListed(ctx, c, o, c.decodeRound)
		// Anybody who can write to the store can add a note with another key. Such a note must not
		// make the chain's rounds unreadable.
		if errors.Is(err, format.ErrWrongKey) {
			return n, nil
		}
		if isProblem(err) || errs.KindOf(err) == errs.NotSupported {
			n.damage = err
			continue
		}
		n.rounds = rounds
		n.cut = r.Cut
		return n, err
	}
	return n, nil
}

// idleUntil returns the cut up to which nothing has changed since the last listed round, or 0.
//
// The note counts only if it follows exactly that round. Suppose that a copy of a target has ten
// rounds, and a note that was written after the twelfth. Trusting the note would present the files
// of the tenth round as the state at a much later time.
func (c *chain) idleUntil() hlc.Timestamp {
	if c.note.rounds != c.count {
		return 0
	}
	return c.note.cut
}
