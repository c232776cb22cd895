package archive

import (
	"cmp"
	"context"
	"errors"

	"dfs/internal/backup/store"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// Load reads the rows that a moment needs, or the latest moment if at is 0. The caller must close the result. Load
// fails with errs.Future or errs.BeforeBeginning if the backup does not reach at, with errs.Corrupt if both
// copies of an object are damaged, with format.ErrWrongKey, and with a ThawError.
func (a *Archive) Load(ctx context.Context, at hlc.Timestamp) (*Image, error) {
	chains, err := a.candidates(ctx, at)
	if err != nil {
		return nil, err
	}
	chains = preferWhole(ctx, chains, at)
	var failure error
	for i, c := range chains {
		im, err := c.load(ctx, at)
		if err == nil && i+1 < len(chains) {
			im.Alternative = chains[i+1].id
			im.successors = chains[i+1:]
		}
		if store.Judge(err) == store.Archived {
			err = listForThawing(ctx, err, c)
			if i+1 < len(chains) {
				err = hint.Add(err, "%s; or try a later chain, with --chain %v", hint.Of(err), chains[i+1].id)
			}
			return nil, err
		}
		if !isUnusable(err) {
			if err == nil && failure != nil {
				a.warn(errs.Wrap(errs.KindOf(failure), failure, "using a later chain"))
			}
			return im, err
		}
		failure = cmp.Or(failure, err)
	}
	return nil, failure
}

// candidates returns the chains that may have a moment, the oldest first. The oldest chain is the
// best: it has uploaded the moment soonest, and a later full backup has only the history that the
// cluster still retained by then. If at is 0, candidates returns only the chain that ends last.
func (a *Archive) candidates(ctx context.Context, at hlc.Timestamp) (found []*chain, _ error) {
	chains, err := a.findChains(ctx)
	if err != nil {
		return nil, err
	}
	var latest hlc.Timestamp
	var doubt error // of a note that may reach the moment
	for i, c := range chains {
		end, err := c.end(ctx)
		if isBeingDeleted(ctx, chains, i, err) {
			continue
		}
		// The end of this chain is unknown. Skipping the chain could silently yield an older
		// moment, so keep it as a candidate, and let load report the error. But a damaged old chain
		// must not hide the latest moment of its successor, so for that question the chain ends
		// where the successor begins.
		isArchived := store.Judge(err) == store.Archived
		if isUnusable(err) || concernsOneObject(err) {
			err = nil
			switch hasSuccessor := i+1 < len(chains); {
			case isArchived && c.count == 1: // the first round has no cut
			case hasSuccessor && at == 0:
				end = hlc.Timestamp(chains[i+1].id)
			case hasSuccessor && isArchived:
				end = c.endBound(c.count - 1)
			default:
				end = hlc.Latest
			}
		}
		switch {
		case err != nil:
			return nil, err
		case at == 0 && end >= latest:
			found = []*chain{c}
		case at != 0 && end >= at:
			found = append(found, c)
		}
		latest = max(latest, end)
		if c.note.unread >= max(at, 1) {
			doubt = c.note.doubt
		}
	}
	target := a.Store.Location().Target
	switch {
	case latest == 0 && !a.UploadedBefore.IsZero():
		err := errs.New(errs.NotFound, "%s had no complete backup at %v", target, hlc.FromTime(a.UploadedBefore))
		return nil, hint.Add(err, "pass a later time to --uploaded-before")
	case latest == 0 && a.Chain != 0:
		return nil, hint.Add(errs.New(errs.NotFound, "the full backup of the chain %v is not complete", a.Chain),
			"leave out --chain")
	case latest == 0:
		return nil, hint.Add(errs.New(errs.NotFound, "the first full backup at %s is not complete", target),
			"wait for it with: dfs backup sync")
	case len(found) == 0 && doubt != nil:
		return nil, hint.Add(doubt, "try again later, or leave out --at for the moment %v", latest)
	case len(found) == 0:
		return nil, hint.Add(errs.New(errs.Future, "%v is not in the backup at %s, which ends at %v", at, target, latest),
			"leave out --at for the latest moment")
	}
	return found, nil
}

func (c *chain) load(ctx context.Context, at hlc.Timestamp) (_ *Image, err error) {
	rounds, s, err := c.inspect(ctx, cmp.Or(at, hlc.Latest))
	if s.whole == 0 && store.Judge(cmp.Or(err, s.flaw)) == store.Damaged {
		c.earlier = c.wholeInEarlierChain(ctx, cmp.Or(at, hlc.Latest))
	}
	c.loaded = s
	if err != nil {
		return nil, c.withIntactHint(err, cutBefore(rounds, len(rounds)))
	}
	if c.note.archived != "" && cutBefore(rounds, len(rounds)) == c.idleUntil() { // its name proves nothing
		return nil, errs.Wrap(errs.IO, store.ErrArchived, "read %s", c.Store.Location().URL(c.note.archived))
	}
	if cutBefore(rounds, len(rounds)) < max(at, 1) {
		return nil, errs.New(errs.NotFound, "the chain %s is being deleted", c.Store.Location().URL(c.id.String()))
	}
	last := rounds[len(rounds)-1]
	im := &Image{At: cmp.Or(at, last.Cut), Born: last.Born, Shards: last.Shards, chain: c, cut: last.Cut, clock: last.Cut}
	for _, r := range rounds {
		im.Format = max(im.Format, r.DataFormat, dataformat.First)
		if r.DataFormat < dataformat.OldestRows || r.DataFormat > dataformat.Current {
			return nil, hint.Add(errs.New(errs.NotSupported, "%s has data format %d, but this dfs reads formats %d to %d",
				c.Store.Location().URL(c.id.String()), r.DataFormat, dataformat.OldestRows, dataformat.Current),
				"use the release that made the backup, or a later one")
		}
		if r.Cut < im.cut {
			im.previous = r.Cut
		}
	}
	if im.At < im.Born {
		return nil, errs.New(errs.BeforeBeginning, "%v is not in the backup at %s: the filesystem was created at %v",
			at, c.Store.Location().Target, im.Born)
	}
	err = im.open()
	if err == nil {
		err = im.replay(ctx, rounds)
	}
	if err != nil {
		return nil, errors.Join(err, im.Close())
	}
	flaw := s.flaw
	if at == 0 {
		flaw = cmp.Or(flaw, c.missingEnd(), c.note.damage)
	}
	if whole := cmp.Or(s.whole, c.earlier); flaw != nil && whole != 0 {
		c.warn(errs.New(errs.Corrupt, "%v; %s", flaw, WholeHint(whole)))
	}
	return im, nil
}

// withIntactHint adds to an error of kind errs.Corrupt a hint that says what is left of the chain.
// intact is the last cut before the damaged object, or 0.
func (c *chain) withIntactHint(err error, intact hlc.Timestamp) error {
	// c.loaded comes from the listing, in which an altered object looks intact. So c.loaded.whole
	// may be too late.
	whole := cmp.Or(min(c.loaded.whole, intact), c.earlier)
	if store.Judge(err) != store.Damaged {
		return err
	}
	if intact != 0 {
		err = partlyIntact{err, intact}
	}
	switch {
	case whole == 0 && intact == 0:
		return hint.Add(err, "this chain is lost; to list the others: dfs backup status %s",
			hint.Quote(c.Store.Location().Target))
	case whole == 0:
		return hint.Add(err, "no moment is whole, but those before that object lack only some files: pass --at %v", intact)
	case whole < intact:
		return hint.Add(err, "%s; the moments up to %v lack only some files", WholeHint(whole), intact)
	}
	return hint.Add(err, "%s", WholeHint(whole))
}

// partlyIntact is the error of a damaged chain that can be loaded up to an earlier cut.
type partlyIntact struct {
	error
	until hlc.Timestamp
}

func (e partlyIntact) Unwrap() error { return e.error }
