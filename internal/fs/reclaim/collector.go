package reclaim

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/stripe"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router"
)

const (
	// roundRanges bounds the ranges that one round frees.
	roundRanges = 16 * contents.MaxRanges
	// Collect frees ranges once they have gatherBytes together, or one has been unused for gatherTime. No
	// rule discards history sooner than that.
	gatherBytes = 8 << 20
	gatherTime  = 2 * time.Second
	// pruneTime is how long Collect prunes one shard, before it lets the caller turn to the others.
	pruneTime = time.Second
	// groupTimeout bounds the wait for a group that goes down during a request.
	groupTimeout = 5 * time.Second
	// freePause is how long Free waits if it cannot free any range yet.
	freePause = 250 * time.Millisecond
)

// A Collector prunes garbage generations, and frees the ranges of chunks that no file uses. It has no
// state, and any number of collectors may work on a shard at the same time.
type Collector struct {
	Router   *router.Router       // of a node
	Physical func() hlc.Timestamp // the node's clock
}

// Collect deletes what the files of a home shard no longer use, as far as the groups are up. It leaves the ranges
// that a writer can still attach. remaining reports whether the shard has further work. If not, the caller
// need not call again until the shard or the format changes.
func (c Collector) Collect(ctx context.Context, home ids.Subgroup) (remaining bool, _ error) {
	hasGarbage, err := c.prune(ctx, home)
	if err == nil {
		err = c.beginDating(ctx, home)
	}
	// Only a full round is followed by another. A shard that is overwritten all the time always has
	// some range that is due, and must not keep the caller from other shards.
	for freed := roundRanges; err == nil; {
		var due []contents.UnattachedRange
		due, remaining, err = c.findDue(ctx, everyFile(home), c.Router.Format(), hlc.Latest, c.Physical())
		if err != nil || !isWorthRound(due, c.Physical()) || freed < roundRanges {
			break
		}
		freed, err = c.round(ctx, everyFile(home))
	}
	return remaining || hasGarbage || err != nil, err
}

// isWorthRound reports whether to free some ranges now. A round costs syncs in several groups, which delay the
// syncs of programs. So small overwrites are gathered for a while.
func isWorthRound(due []contents.UnattachedRange, now hlc.Timestamp) bool {
	var bytes int64
	for _, u := range due {
		bytes += u.Len
		if bytes >= gatherBytes || time.Duration(now-u.Ended).Abs() >= gatherTime {
			return true
		}
	}
	return len(due) == roundRanges
}

// Free returns once the rows are deleted of all data that a file had stopped using by a timestamp. That includes
// the bytes which a writer had stored in a chunk by then, and has not attached: Free waits until the writer
// attaches them, or the chunk expires. The deletions in chunks are durable, and those in the home shard need not be.
// The home shard must have applied its operations up to the timestamp. Undated ranges are left to Collect.
// Free waits for groups that are down, and fails with errs.Interrupted if ctx ends first.
func (c Collector) Free(ctx context.Context, ino ids.Ino, by hlc.Timestamp) error {
	s := selection{home: ids.ShardOf(ino, c.Router.DataShards()), first: ino, end: ino + 1, by: by}
	for {
		done, progressed, err := c.freeSome(ctx, s)
		if done {
			return nil
		}
		if !progressed && c.Router.Scheduler().Sleep(ctx, freePause) != nil || c.Router.Err() != nil {
			return errs.Wrap(errs.Interrupted, cmp.Or(err, c.Router.Err(), ctx.Err()), "free what file %d has replaced", ino)
		}
	}
}

// freeSome is one step of Free.
func (c Collector) freeSome(ctx context.Context, s selection) (done, progressed bool, _ error) {
	var hasGarbage, hasRanges bool
	err := index.Read(ctx, func(ctx index.Scope) error {
		if err := c.Router.PeekLatest(ctx, s.home); err != nil {
			return err
		}
		// The newest state is read, because a fixed one may lose its rows to garbage collection. Prune
		// turns garbage into ranges, so the garbage comes first.
		rows := c.Router.Applied(ctx, s.home)
		hasGarbage = contents.HadGarbage(rows, s.first, s.by)
		var open []contents.FileRange
		s.each(rows, func(u contents.UnattachedRange) bool {
			hasRanges = u.Closed
			open = append(open, u.FileRange)
			return !hasRanges
		})
		hasRanges = hasRanges || slices.ContainsFunc(open, func(r contents.FileRange) bool { return c.HadBytes(ctx, r) })
		return nil
	})
	switch {
	case err != nil:
		return false, false, err
	case hasGarbage:
		_, err = c.prune(ctx, s.home)
		return false, err == nil, err
	case !hasRanges:
		return true, false, nil
	}
	freed, err := c.round(ctx, s)
	return false, freed > 0, err
}

// HadBytes reports whether a chunk has or had an extent that begins in a range.
func (c Collector) HadBytes(ctx index.Scope, r contents.FileRange) (found bool) {
	if err := c.Router.PeekLatest(ctx, r.Chunk.Shard); err != nil {
		ctx.Fail(err)
		return true
	}
	from := contents.ExtentKey(r.Ino, r.Chunk.Generation(), r.Off)
	to := contents.ExtentKey(r.Ino, r.Chunk.Generation(), r.End())
	c.Router.Applied(ctx, r.Chunk.Shard).Scan(from, to, func(_, _ []byte) bool {
		found = true
		return false
	})
	c.Router.HistoryKeys(ctx, r.Chunk.Shard, from, to, func([]byte) bool {
		found = true
		return false
	})
	return found
}

// prune deletes extents of the garbage generations of a shard, and reports whether any are left.
func (c Collector) prune(ctx context.Context, home ids.Subgroup) (more bool, err error) {
	more, err = index.ReadValue(ctx, func(ctx index.Scope) bool {
		return contents.HasGarbage(c.Router.Applied(ctx, home))
	})
	scheduler := c.Router.Scheduler()
	for end := scheduler.Now() + pruneTime; more && err == nil && scheduler.Now() < end; {
		more, err = c.pruneOnce(ctx, home)
	}
	return more, err
}

// pruneOnce takes the background lane, because the first format has no side lanes.
func (c Collector) pruneOnce(ctx context.Context, home ids.Subgroup) (more bool, _ error) {
	ctx, cancel := c.Router.Scheduler().WithTimeout(ctx, groupTimeout)
	defer cancel()
	op := contents.Prune{Limit: contents.StepLimit}.Encode()
	call, err := c.Router.Background().Submit(ctx, home, op, nil, router.SubmitOptions{Optional: true})
	if err != nil {
		return true, err
	}
	result, err := call.Wait(ctx)
	if err != nil {
		return true, err
	}
	if result.Kind != errs.OK {
		return true, result.Kind
	}
	return contents.DecodeMore(result.Body)
}

// beginDating ends the undated history of a shard that has chunks of an earlier format. The shard's next punch would
// do that too, but too late for the bytes which that punch deletes.
func (c Collector) beginDating(ctx context.Context, sub ids.Subgroup) error {
	if c.Router.Format() < dataformat.EndTimes {
		return nil
	}
	until, err := index.ReadValue(ctx, func(ctx index.Scope) hlc.Timestamp {
		return contents.UndatedUntil(c.Router.Applied(ctx, sub))
	})
	if err == nil && until == hlc.Latest {
		_, _, err = c.side().Apply(ctx, sub, contents.PunchChunks{}.Encode(), nil)
	}
	return err
}

// A selection is the unattached ranges that the files in [first, end) had stopped using by a timestamp. A range
// without an end time is only selected by hlc.Latest, because a busy file may keep adding such ranges.
type selection struct {
	home       ids.Subgroup
	first, end ids.Ino
	by         hlc.Timestamp
}

func everyFile(home ids.Subgroup) selection {
	return selection{home: home, end: math.MaxUint64, by: hlc.Latest}
}

// each calls fn for the selected ranges in a state of the home shard, until fn returns false.
func (s selection) each(rows index.Reader, fn func(contents.UnattachedRange) bool) {
	contents.Unattached(rows, s.first, s.end, func(u contents.UnattachedRange) bool {
		isSelected := s.by == hlc.Latest || u.Ended != 0 && u.Ended <= s.by
		return !isSelected || fn(u)
	})
}

// findDue returns some ranges that are unattached at a timestamp, and that nothing can attach after now.
// found reports whether there is any unattached range. The home shard must be in format f at least.
func (c Collector) findDue(
	ctx context.Context, s selection, f dataformat.Format, at, now hlc.Timestamp,
) (due []contents.UnattachedRange, found bool, err error) {
	err = index.Read(ctx, func(ctx index.Scope) error {
		s.each(c.Router.At(ctx, s.home, at), func(u contents.UnattachedRange) bool {
			found = true
			isDue := u.Closed || u.Chunk.Expires() < now
			if f < dataformat.EndTimes { // a range with an end time waits until this node can pass that on
				isDue = u.Chunk.Expires() < now && u.Ended == 0
			}
			if isDue && stripe.CheckUp(c.Router, u.Chunk.Shard) == nil {
				due = append(due, u)
			}
			return len(due) < roundRanges
		})
		return nil
	})
	return due, found, err
}

// barrier returns a timestamp as of which the caller may delete the ranges that a home shard does not use.
//
// A range may be deleted only if no crash and no later write can attach it again (SP1). So barrier
// makes an empty operation durable in the home shard, and returns its timestamp. What has detached a
// range by then is durable too. And every later write has a later timestamp, even if a clock goes back,
// so a chunk that has expired by then stays expired.
func (c Collector) barrier(ctx context.Context, home ids.Subgroup) (hlc.Timestamp, error) {
	result, err := c.side().ApplyDurably(ctx, home, contents.ForgetRanges{}.Encode(), nil)
	return result.Timestamp, err
}

func (c Collector) side() stripe.SideLanes { return stripe.SideLanes{Router: c.Router} }

// round frees some ranges, and returns their number.
func (c Collector) round(ctx context.Context, s selection) (freed int, _ error) {
	format := c.Router.Format() // the barrier brings the home shard to that format
	at, err := c.barrier(ctx, s.home)
	if err != nil {
		return 0, err
	}
	due, _, err := c.findDue(ctx, s, format, at, at)
	if err == nil && format >= dataformat.EndTimes {
		err = c.setEndTimes(ctx, s.home, due, at)
	}
	if err != nil {
		return 0, err
	}
	punched, failure := c.punch(ctx, due)
	for batch := range slices.Chunk(punched, contents.MaxRanges) {
		if _, _, err := c.side().Apply(ctx, s.home, contents.ForgetRanges{Ranges: batch}.Encode(), nil); err != nil {
			return freed, err
		}
		freed += len(batch)
	}
	return freed, failure
}

// setEndTimes completes the end times of ranges that are unattached at a timestamp, and ordered by file.
//
// A file without a name has used no range since it lost its last name, although a program may go on writing
// to the file for days. The shards of the chunks cannot learn that later, because the home shard does not remember
// where the ranges were.
func (c Collector) setEndTimes(
	ctx context.Context, home ids.Subgroup, ranges []contents.UnattachedRange, at hlc.Timestamp,
) error {
	var ino ids.Ino
	var limit hlc.Timestamp
	for i, u := range ranges {
		if u.Ino != ino {
			ino = u.Ino
			unlinked, err := c.unlinkedAt(ctx, home, ino, at)
			if err != nil {
				return err
			}
			limit = min(unlinked, at-1) + 1 // as in contents.Lifetimes, the timestamp of the unlink still counts
		}
		ranges[i].Ended = min(cmp.Or(u.Ended, at), limit)
	}
	return nil
}

// unlinkedAt returns since when a file had been without a name at a timestamp, or hlc.Latest. Space must be freed
// even if the namespace does not answer, so the result is then hlc.Latest unless the file has been dropped.
func (c Collector) unlinkedAt(
	ctx context.Context, home ids.Subgroup, ino ids.Ino, at hlc.Timestamp,
) (hlc.Timestamp, error) {
	unlinked := hlc.Latest
	if stripe.CheckUp(c.Router, ids.Namespace) == nil {
		limited, cancel := c.Router.Scheduler().WithTimeout(ctx, groupTimeout)
		defer cancel()
		var since hlc.Timestamp
		err := index.Read(limited, func(ctx index.Scope) (err error) {
			since, err = c.orphanedAt(ctx, ino, at)
			return err
		})
		if err == nil && since != 0 {
			return since, nil
		}
	}
	ctx, cancel := c.Router.Scheduler().WithTimeout(ctx, groupTimeout)
	defer cancel()
	// The namespace forgets an orphan only after the home shard has been told.
	err := index.Read(ctx, func(ctx index.Scope) (err error) {
		c.Router.History(ctx, home, contents.UnlinkedKey(ino), func(_ hlc.Timestamp, value []byte, deleted bool) bool {
			if !deleted {
				unlinked, err = contents.DecodeUnlinked(value)
			}
			return deleted
		})
		return err
	})
	return unlinked, err
}

// orphanedAt returns the namespace.Orphan.Since that a file had at a timestamp, or 0 if the file is no orphan now.
func (c Collector) orphanedAt(ctx index.Scope, ino ids.Ino, at hlc.Timestamp) (hlc.Timestamp, error) {
	if err := c.Router.PeekLatest(ctx, ids.Namespace); err != nil {
		return 0, err
	}
	orphan, ok := namespace.GetOrphan(c.Router.Applied(ctx, ids.Namespace), ino)
	if !ok || orphan.Since == 0 || orphan.Since > at {
		return 0, nil
	}
	// A crash could undo the unlink, and so bring back a file with holes in its history.
	final, err := c.Router.ReadAt(ctx, ids.Namespace, at)
	if err != nil {
		return 0, err
	}
	orphan, _ = namespace.GetOrphan(final, ino)
	return orphan.Since, nil
}

// punch deletes ranges, and returns those whose deletion is durable. Either all ranges have an end time, or none.
// If a shard fails, punch goes on with the other shards, and also returns the error.
func (c Collector) punch(
	ctx context.Context, ranges []contents.UnattachedRange,
) (punched []contents.FileRange, err error) {
	byShard := map[ids.Subgroup]contents.PunchChunks{}
	for _, u := range ranges {
		all := byShard[u.Chunk.Shard]
		all.Ranges = append(all.Ranges, u.FileRange)
		if u.Ended != 0 {
			all.Ended = append(all.Ended, u.Ended)
		}
		byShard[u.Chunk.Shard] = all
	}
	calls := map[ids.Subgroup][]*router.Call{}
	subs := slices.Sorted(maps.Keys(byShard))
	failures := make([]error, len(subs))
	for i, sub := range subs {
		calls[sub], failures[i] = c.punchIn(ctx, sub, byShard[sub])
	}
	// A crash may undo one of the operations and keep a later one, so each must be confirmed (SP2).
	for i, sub := range subs {
		for _, call := range calls[sub] {
			failures[i] = cmp.Or(failures[i], call.Sync(ctx))
		}
		if failures[i] == nil {
			punched = append(punched, byShard[sub].Ranges...)
		}
	}
	return punched, cmp.Or(failures...)
}

// punchIn applies as many operations to a shard as it takes to delete all ranges of all, which may be too many
// for one operation.
func (c Collector) punchIn(
	ctx context.Context, sub ids.Subgroup, all contents.PunchChunks,
) (calls []*router.Call, _ error) {
	for done := 0; done < len(all.Ranges); {
		end := min(done+contents.MaxRanges, len(all.Ranges))
		op := contents.PunchChunks{Ranges: all.Ranges[done:end]}
		if all.Ended != nil {
			op.Ended = all.Ended[done:end]
		}
		call, result, err := c.side().Apply(ctx, sub, op.Encode(), nil)
		if err != nil {
			return nil, err
		}
		finished, err := contents.DecodeLength(result.Body)
		if err != nil {
			return nil, err
		}
		done += int(finished)
		calls = append(calls, call)
	}
	return calls, nil
}
