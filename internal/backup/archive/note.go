package archive

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// A note is what the latest intact idle note of a chain says: that some number of rounds reach a cut.
type note struct {
	rounds int
	cut    hlc.Timestamp
	damage error // why a later note could not be used, or nil
	// unread and unreadRounds are from the name of the latest unreadable note, or 0. The chain may reach that far.
	unread       hlc.Timestamp
	unreadRounds int
	doubt        error // why that note cannot be read
	// archived is the name of the note if the note is archived. rounds and cut are then from that name.
	archived string
}

// fetchNote sets c.note. An idle cluster replaces its notes all the time, so fetchNote lists the notes
// again if all listed notes have disappeared. If that persists, the listing is stale, and a later
// round has made the notes unnecessary.
func (c *chain) fetchNote(ctx context.Context) (err error) {
	const listings = 12
	for range listings {
		c.note, err = c.readNote(ctx)
		if store.Judge(err) != store.Gone {
			return err
		}
	}
	return nil
}

func (c *chain) readNote(ctx context.Context) (n note, gone error) {
	listed, err := c.Store.List(ctx, c.id.NotePrefix())
	if err != nil {
		return n, err
	}
	for _, o := range slices.Backward(listed) {
		rounds, cut, ok := c.id.ParseNoteName(o.Name)
		if !ok || !c.shows(o) {
			continue
		}
		r, err := readListed(ctx, c, o, c.decodeRound)
		// Anybody who can write to the store can add a note with another key. Such a note must not
		// make the chain's rounds unreadable.
		if errors.Is(err, format.ErrWrongKey) {
			return n, nil
		}
		switch meaning := store.Judge(err); {
		case meaning == store.Gone:
			gone = err
			continue
		case meaning == store.Unreadable:
			n.damage = err
			n.unread = max(n.unread, cut)
			n.unreadRounds = max(n.unreadRounds, rounds)
			n.doubt = cmp.Or(n.doubt, err)
			continue
		case meaning == store.Damaged || errs.KindOf(err) == errs.NotSupported:
			n.damage = err
			continue
		case meaning == store.Archived:
			n.rounds = rounds
			n.cut = cut
			n.archived = o.Name
			return n, nil
		}
		n.rounds = rounds
		n.cut = r.Cut
		return n, err
	}
	return n, gone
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
