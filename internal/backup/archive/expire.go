package archive

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

const parallelDeletes = 16

// Expired is the result of Expire.
type Expired struct {
	Deleted []ChainInfo
	Next    hlc.Timestamp // the earliest last cut of an older chain that has not expired, or hlc.Latest
}

// ErrIncomplete is in the error of an Expire that finds an object of the current chain missing.
var ErrIncomplete = hint.Add(errs.New(errs.Corrupt, "the older chains are kept"),
	"upload everything anew with: dfs backup sync --full")

// Expire deletes the chains that are older than current, and whose last cut is before a time. It deletes nothing
// unless current is complete. If a chain cannot be deleted, Expire goes on with the next, and returns the first
// such error, which is store.ErrLocked under object lock. progress may be nil.
func Expire(
	ctx context.Context, s store.Store, current format.Chain, before hlc.Timestamp,
	progress func(activity string, done, total int64),
) (result Expired, failure error) {
	a := &Archive{Store: s, Progress: progress}
	result.Next = hlc.Latest
	all, err := a.chainIDs(ctx, current)
	if err != nil {
		return result, err
	}
	count := slices.Index(all, current)
	if count < 0 { // for example, the target is a share that is not mounted
		return result, errs.Wrap(errs.Corrupt, ErrIncomplete, "%s is missing", s.Location().URL(current.String()))
	}
	// Before deleting an older chain, verify that the store really has the current chain (BS5). If
	// somebody has deleted a part of the current chain, the older chain may be the only usable
	// backup.
	checkCurrent := sync.OnceValue(func() error {
		err := a.checkComplete(ctx, current)
		if store.Judge(err) == store.Damaged {
			return errs.Wrap(errs.Corrupt, ErrIncomplete, "%v", err)
		}
		if store.Judge(err) == store.Archived {
			return hint.Add(errs.Wrap(errs.IO, err, "cannot tell whether the current chain is complete"),
				"make a chain that is not archived with: dfs backup sync --full")
		}
		return err
	})
	for _, id := range all[:count] {
		c, err := a.listChain(ctx, id)
		if err == nil {
			err = c.expire(ctx, before, checkCurrent, &result)
		}
		failure = cmp.Or(failure, err)
	}
	return result, failure
}

func (c *chain) expire(ctx context.Context, before hlc.Timestamp, check func() error, result *Expired) error {
	end, err := c.intactEnd(ctx)
	if err != nil {
		return err
	}
	if end >= before {
		result.Next = min(result.Next, end)
		return nil
	}
	if err := check(); err != nil {
		return err
	}
	if err := c.delete(ctx); err != nil {
		return err
	}
	result.Deleted = append(result.Deleted, ChainInfo{Name: c.id.String(), Rounds: c.count, Last: end, Bytes: c.bytes()})
	return nil
}

// checkComplete fails with errs.Corrupt unless a chain has a cut, and the store lists all objects that it needs.
func (a *Archive) checkComplete(ctx context.Context, id format.Chain) error {
	c, err := a.listChain(ctx, id)
	if err != nil {
		return err
	}
	rounds, s, err := c.inspect(ctx, hlc.Latest)
	if err == nil && len(rounds) == 0 {
		err = errs.New(errs.Corrupt, "%s is missing", a.Store.Location().URL(id.RoundName(c.count)))
	}
	err = cmp.Or(err, s.flaw, c.missingEnd())
	if err == nil && c.note.unreadRounds > c.count { // the last rounds may be missing
		return c.note.doubt
	}
	return err
}

// Discard deletes a full backup that the cluster has given up in favour of the chain current. reached is the last cut
// that the cluster has announced for the full backup.
//
// Discard fails with ErrNeeded if the full backup has become complete and may have a moment that
// current lacks. For example, a cluster is started from old disks, and believes that a chain has
// only just begun. In fact the chain went on for months, and is the only copy of those months. Its
// end is then later than reached.
func Discard(ctx context.Context, s store.Store, id, current format.Chain, reached hlc.Timestamp) error {
	a := &Archive{Store: s}
	c, err := a.listChain(ctx, id)
	if err != nil {
		return err
	}
	end, err := c.intactEnd(ctx)
	if err == nil && end != 0 {
		err = a.checkComplete(ctx, current)
	}
	if end > reached || store.Judge(err) == store.Damaged {
		return ErrNeeded
	}
	if err != nil {
		return err
	}
	return c.delete(ctx)
}

// ErrNeeded is an error of Discard.
var ErrNeeded = errs.New(errs.NotEmpty, "the chain may have moments that no other has")

// intactEnd returns the cut of the last round that is not damaged. No later moment can be restored
// anyway. If that round is archived or a note is unreadable, the result may be later than its cut.
func (c *chain) intactEnd(ctx context.Context) (hlc.Timestamp, error) {
	for number := c.count - 1; number >= 0; number-- {
		switch r, err := c.round(ctx, number); store.Judge(err) {
		case store.Damaged:
		case store.Archived:
			return c.endBound(number), nil
		default:
			return max(r.Cut, c.idleUntil(), c.note.unread), err
		}
	}
	return 0, nil
}

// delete removes the notes, then the rounds from the last to the first, and then the parts and
// packs. If delete is interrupted, every remaining round thus still has its objects (BA3).
//
// Under object lock, newer objects stay locked for longer. So delete removes nothing until the last
// note or round is unlocked. The parts and packs of an unfinished round may be locked even then.
func (c *chain) delete(ctx context.Context) error {
	// The rounds name the objects that a stale listing lacks. They may be damaged or archived.
	if _, _, err := c.inspect(ctx, hlc.Latest); store.Judge(err) == store.Again {
		return err
	}
	var rounds []string
	for number := range c.count {
		rounds = append(rounds, format.Copies(c.id.RoundName(number))...)
	}
	if err := c.list(ctx, c.id.Prefix()); err != nil {
		return err
	}
	notes := slices.DeleteFunc(slices.Sorted(maps.Keys(c.objects)), func(name string) bool {
		return !strings.HasPrefix(name, c.id.NotePrefix())
	})
	rest := maps.Clone(c.objects)
	done := int64(0)
	total := c.bytes()
	for _, name := range slices.Backward(slices.Concat(rounds, notes)) {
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
