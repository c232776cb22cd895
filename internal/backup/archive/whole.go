package archive

import (
	"cmp"
	"context"
	"slices"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// The cluster writes a round after the round's objects, but a program that copies the target keeps
// no such order. If tar reads data/ at noon and rounds/ at two, the copy has two hours of rounds
// without their packs: the copy is torn.
//
// A moment is whole if the store has all objects up to that moment. Readers name the last whole
// moment, but never choose it for the user (BA5). After the loss of one old pack, that choice would
// silently give up months of changes to save a few files.

// A survey is what the listing of a chain shows about some of its rounds.
type survey struct {
	whole hlc.Timestamp // the last cut before the first flaw, or 0
	flaw  error         // names an object that is missing or truncated, or is nil
	// torn is set if the last two rounds with packs both have a flaw, which the loss of one object cannot explain.
	torn bool
	// doubt, unless it is nil, says why one of those two flaws is uncertain.
	doubt error
}

// survey compares rounds with the listing. It reads nothing, and requires listAll and findUnlisted.
func (c *chain) survey(rounds []format.Round) (s survey) {
	var inARow []error
	for _, r := range rounds {
		var flaw error
		for i := 0; i < len(r.Runs) && flaw == nil; i++ {
			flaw = c.findFlaw(r.Runs[i])
		}
		if flaw != nil {
			inARow = append(inARow, flaw)
		} else if slices.ContainsFunc(r.Runs, func(run format.Run) bool { return run.Packs > 0 }) {
			inARow = nil
		}
		if s.flaw == nil {
			s.flaw = flaw
			s.whole = max(s.whole, r.After)
		}
		if s.flaw == nil {
			s.whole = r.Cut
		}
	}
	s.torn = len(inARow) >= 2
	for _, flaw := range inARow[max(len(inARow)-2, 0):] {
		if store.Judge(flaw) != store.Damaged {
			s.doubt = flaw
		}
	}
	return s
}

// findFlaw fails with errs.Corrupt unless the listing has all packs of a run and a copy of each part, at full length.
// If the store does not say whether it has such an object, findFlaw fails with the store's error.
func (c *chain) findFlaw(run format.Run) error {
	var bytes int64
	for copies := range c.id.Objects(run) {
		var size int64
		var doubt error
		for _, name := range copies {
			doubt = cmp.Or(doubt, c.unknown[name])
			if !c.damaged[name] {
				size = max(size, c.objects[name].Size)
			}
		}
		if size == 0 {
			return cmp.Or(doubt, errs.New(errs.Corrupt, "%s is missing", c.Store.Location().URL(copies[0])))
		}
		bytes += size * int64(len(copies))
	}
	if bytes < run.Bytes {
		return errs.New(errs.Corrupt, "one of %s*/%s-* is truncated", c.Store.Location().URL(c.id.Prefix()), run.ID)
	}
	return nil
}

// inspect returns the rounds up to t, and their survey. If a round is damaged,
// inspect returns that error together with the results for the earlier rounds.
func (c *chain) inspect(ctx context.Context, t hlc.Timestamp) ([]format.Round, survey, error) {
	rounds, failure := c.rounds(ctx, t)
	if failure != nil && store.Judge(failure) != store.Damaged {
		return nil, survey{}, failure
	}
	if err := c.listAll(ctx); err != nil {
		return nil, survey{}, err
	}
	if err := c.findUnlisted(ctx, rounds); err != nil {
		return nil, survey{}, err
	}
	return rounds, c.survey(rounds), failure
}

// missingEnd fails with errs.Corrupt if an idle note shows that the chain had more rounds than the store has.
func (c *chain) missingEnd() error {
	if c.note.rounds <= c.count {
		return nil
	}
	return errs.New(errs.Corrupt, "%s is missing, with the moments up to %v",
		c.Store.Location().URL(c.id.RoundName(c.count)), c.note.cut)
}

// wholeInEarlierChain returns the last whole moment up to t of the nearest earlier chain that has one, or 0. The result
// serves only for a hint, so a chain that cannot be read does not count.
func (c *chain) wholeInEarlierChain(ctx context.Context, t hlc.Timestamp) hlc.Timestamp {
	all, _ := c.chainIDs(ctx, 0)
	for _, id := range slices.Backward(all) {
		if id >= c.id {
			continue
		}
		earlier, err := c.listChain(ctx, id)
		if err != nil {
			continue
		}
		_, s, _ := earlier.inspect(ctx, t)
		if s.whole != 0 {
			return min(s.whole, t)
		}
	}
	return 0
}

// preferWhole drops the first candidate for a moment if that chain lacks an object or is archived, and
// the next chain is just as good. The next chain must lack nothing up to the moment, and its first cut
// must not be later than the moment. Otherwise it may have only thinned history there.
func preferWhole(ctx context.Context, chains []*chain, at hlc.Timestamp) []*chain {
	if len(chains) < 2 || at < hlc.Timestamp(chains[1].id) {
		return chains
	}
	rounds, successor, _ := chains[1].inspect(ctx, at)
	if successor.whole < at || firstCut(rounds) > at {
		return chains
	}
	_, first, err := chains[0].inspect(ctx, at)
	if first.flaw != nil || store.Judge(err) == store.Archived {
		return chains[1:]
	}
	return chains
}

// firstCut returns the cut of the full backup, or 0.
func firstCut(rounds []format.Round) hlc.Timestamp {
	for _, r := range rounds {
		if r.Cut != 0 {
			return r.Cut
		}
	}
	return 0
}

// LastWhole returns the last whole moment if the listing shows that im.At is not whole. It returns 0 otherwise, or if
// no moment is whole.
func (im *Image) LastWhole() hlc.Timestamp {
	whole := cmp.Or(im.chain.loaded.whole, im.chain.earlier)
	if whole >= im.At {
		return 0
	}
	return whole
}

// CheckNotTorn fails with errs.Corrupt if the image comes from the torn end of a copy. A cluster can be restored only
// once, so the user should choose between the last whole moment and the loss of files. If the store does not say whether
// it has an object of that end, CheckNotTorn fails with the store's error.
func (im *Image) CheckNotTorn() error {
	s := im.chain.loaded
	if !s.torn || im.LastWhole() == 0 {
		return nil
	}
	if s.doubt != nil {
		err := errs.Wrap(errs.KindOf(s.doubt), s.doubt, "cannot tell whether the last rounds are whole")
		return hint.Add(err, "try again later; %s", WholeHint(im.LastWhole()))
	}
	err := errs.Wrap(errs.Corrupt, s.flaw, "the last rounds lack objects, as in a copy of a target that was in use")
	return hint.Add(err, "%s; to accept the loss of some files, pass %v instead", WholeHint(im.LastWhole()), im.At)
}

// WholeHint tells the user how to ask for the last whole moment.
func WholeHint(whole hlc.Timestamp) string { return "the last whole moment is: --at " + whole.String() }
