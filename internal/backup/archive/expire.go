package archive

import (
	"context"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

const parallelDeletes = 16

// Expire deletes the chains that are older than current, and whose last cut is before a time. current must have
// a cut. If a chain cannot be deleted, Expire goes on with the next, and returns the first such error, which is
// store.ErrLocked under object lock. progress may be nil.
func Expire(
	ctx context.Context, s store.Store, current format.Chain, before hlc.Timestamp,
	progress func(activity string, done, total int64),
) (deleted []ChainInfo, failure error) {
	dirs, err := s.Dirs(ctx)
	if err != nil || len(dirs) == 0 || dirs[0] == current.String() { // the usual case takes one request
		return nil, err
	}
	chains, err := (&Archive{Store: s, Progress: progress}).listChains(ctx)
	if err != nil {
		return nil, err
	}
	// The cluster only believes that it has written the current chain. Somebody may have deleted it.
	i := slices.IndexFunc(chains, func(c *chain) bool { return c.id == current })
	if i < 0 || chains[i].count == 0 {
		url := s.Location().URL(current.RoundName(0))
		return nil, errs.New(errs.Corrupt, "%s is missing, so the older chains are kept", url)
	}
	for _, c := range chains[:i] {
		end, err := c.intactEnd(ctx)
		if err == nil && end < before {
			if err = c.delete(ctx); err == nil {
				deleted = append(deleted, ChainInfo{Name: c.id.String(), Rounds: c.count, Last: end, Bytes: c.bytes()})
			}
		}
		if failure == nil {
			failure = err
		}
	}
	return deleted, failure
}

// intactEnd returns the cut of the last round that can be read. No later moment can be restored anyway.
func (c *chain) intactEnd(ctx context.Context) (hlc.Timestamp, error) {
	for number := c.count - 1; number >= 0; number-- {
		if r, err := c.round(ctx, number); !isDamage(err) {
			return r.Cut, err
		}
	}
	return 0, nil
}

// delete removes the rounds from the last to the first, and then the rest (BA3). Under object lock the last round
// is locked the longest, so a chain stays whole until all of it can go.
func (c *chain) delete(ctx context.Context) error {
	rounds := slices.Sorted(maps.Keys(c.objects))
	if err := c.listAll(ctx); err != nil {
		return err
	}
	rest, done, total := maps.Clone(c.objects), int64(0), c.bytes()
	for _, name := range slices.Backward(rounds) {
		if err := c.Store.Delete(ctx, name); err != nil {
			return err
		}
		delete(rest, name)
		done += c.objects[name].Size
		c.progress("deleting", done, total)
	}
	deletes, ctx := errgroup.WithContext(ctx)
	deletes.SetLimit(parallelDeletes)
	for name, o := range rest {
		deletes.Go(func() error { return c.Store.Delete(ctx, name) })
		done += o.Size
		c.progress("deleting", done, total)
	}
	return deletes.Wait()
}
