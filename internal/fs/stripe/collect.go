package stripe

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/router"
)

const (
	// roundRanges bounds the ranges that one round of Collect frees.
	roundRanges = 16 * contents.MaxRanges
	// auditTimeout bounds the audit of one file, whose home shard may go down meanwhile.
	auditTimeout = 10 * time.Minute
)

// A Collector frees the ranges of chunks that no file uses. It has no state, and any number of
// collectors may work on a shard at the same time.
type Collector struct {
	Router    *router.Router       // of a node
	Physical  func() hlc.Timestamp // the node's clock
	Scheduler *tasks.Scheduler     // nil for the Go runtime
}

// Collect frees the unattached ranges of the files of a home shard, as far as their chunks have expired
// and their groups are up. remaining reports whether the shard has further ranges. If not, the caller
// need not call again until the shard changes.
func (c Collector) Collect(ctx context.Context, home ids.Subgroup) (remaining bool, err error) {
	// Only a full round is followed by another. A shard that is overwritten all the time always has
	// some range that is due, and must not keep the caller from other shards.
	for freed := roundRanges; ; {
		due, remaining, err := c.findDue(ctx, home, hlc.Latest, c.Physical())
		if err != nil || len(due) == 0 || freed < roundRanges {
			return remaining || err != nil, err
		}
		freed, err = c.round(ctx, home)
		if err != nil {
			return true, err
		}
	}
}

// findDue returns some ranges that are unattached at a timestamp, and whose chunks expire before now.
// found reports whether there is any unattached range.
func (c Collector) findDue(
	ctx context.Context, home ids.Subgroup, at, now hlc.Timestamp,
) (due []contents.FileRange, found bool, err error) {
	err = index.Read(ctx, func(ctx index.Scope) error {
		contents.Unattached(c.Router.At(ctx, home, at), 0, math.MaxUint64, func(r contents.FileRange) bool {
			found = true
			if r.Chunk.Expires() < now && !isDown(c.Router, r.Chunk.Shard) {
				due = append(due, r)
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
	result, err := c.side().applyDurably(ctx, home, contents.ForgetRanges{}.Encode(), nil)
	return result.Timestamp, err
}

func (c Collector) side() sideLanes { return sideLanes{c.Router, c.Scheduler} }

// round frees some ranges, and returns their number.
func (c Collector) round(ctx context.Context, home ids.Subgroup) (freed int, err error) {
	at, err := c.barrier(ctx, home)
	if err != nil {
		return 0, err
	}
	due, _, err := c.findDue(ctx, home, at, at)
	if err != nil {
		return 0, err
	}
	punched, err := c.punch(ctx, due)
	for batch := range slices.Chunk(punched, contents.MaxRanges) {
		if _, _, err := c.side().apply(ctx, home, contents.ForgetRanges{Ranges: batch}.Encode(), nil); err != nil {
			return freed, err
		}
		freed += len(batch)
	}
	return freed, err
}

// punch deletes ranges of expired chunks, and returns those whose deletion is durable. If a shard
// fails, punch goes on with the other shards, and also returns the error.
func (c Collector) punch(ctx context.Context, ranges []contents.FileRange) (punched []contents.FileRange, err error) {
	byShard := map[ids.Subgroup][]contents.FileRange{}
	for _, r := range ranges {
		byShard[r.Chunk.Shard] = append(byShard[r.Chunk.Shard], r)
	}
	for _, sub := range slices.Sorted(maps.Keys(byShard)) {
		failure := c.punchIn(ctx, sub, byShard[sub])
		if failure == nil {
			punched = append(punched, byShard[sub]...)
		}
		err = cmp.Or(err, failure)
	}
	return punched, err
}

// punchIn is punch for one shard.
func (c Collector) punchIn(ctx context.Context, sub ids.Subgroup, ranges []contents.FileRange) error {
	var calls []*router.Call
	for len(ranges) > 0 {
		op := contents.PunchChunks{Ranges: ranges[:min(len(ranges), contents.MaxRanges)]}
		call, result, err := c.side().apply(ctx, sub, op.Encode(), nil)
		if err != nil {
			return err
		}
		finished, err := contents.DecodeLength(result.Body)
		if err != nil {
			return err
		}
		ranges = ranges[finished:]
		calls = append(calls, call)
	}
	// A crash may undo one of the operations and keep a later one, so each must be confirmed (SP2).
	for _, call := range calls {
		if err := call.Sync(ctx); err != nil {
			return err
		}
	}
	return nil
}
