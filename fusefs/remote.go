package fusefs

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"dfs/internal/errs"
	"dfs/internal/ids"
)

// isRemote reports whether this node has no replica of a subgroup.
func isRemote(store Replica, sub ids.Subgroup) bool {
	_, local := store.Locate(sub)
	return !local
}

// byGroup splits subgroups by their group. An operation waits until the mount's earlier operations
// in other groups are durable, so background work finishes one group before it starts the next.
func byGroup(store Replica, subs []ids.Subgroup) [][]ids.Subgroup {
	groups := map[ids.Group][]ids.Subgroup{}
	for _, sub := range subs {
		group, _ := store.Locate(sub)
		groups[group] = append(groups[group], sub)
	}
	return slices.Collect(maps.Values(groups))
}

// dataShards returns the numbers of all data shards.
func dataShards(store Replica) []ids.Subgroup {
	subs := make([]ids.Subgroup, store.DataShards())
	for i := range subs {
		subs[i] = ids.Subgroup(i + 1)
	}
	return subs
}

// fetch returns the result of read, which uses an index.Reader. Remote readers take no context, so
// if the wait is interrupted, read continues in the background and its result is discarded.
func fetch[T any](ctx context.Context, store Replica, read func() T) (result T, err error) {
	if store.Local() {
		return read(), nil
	}
	done := make(chan T, 1)
	go func() { done <- read() }()
	err = waitKillable(ctx, func(ctx context.Context) error {
		select {
		case result = <-done:
			return nil
		case <-ctx.Done():
			return errs.Wrap(errs.Interrupted, ctx.Err(), "reading remote state")
		}
	})
	return result, err
}

// maxParallelReads bounds the concurrent reads of inParallel.
const maxParallelReads = 16

// inParallel calls do for each index below count, and returns one of the errors.
func inParallel(count int, do func(i int) error) error {
	var all sync.WaitGroup
	failures := make([]error, min(count, maxParallelReads))
	panics := make(chan string, len(failures))
	for first := range failures {
		all.Go(func() {
			defer func() {
				if v := recover(); v != nil {
					panics <- fmt.Sprint(v, "\n", stack())
				}
			}()
			for i := first; i < count; i += maxParallelReads {
				failures[first] = cmp.Or(failures[first], do(i))
			}
		})
	}
	all.Wait()
	if len(panics) > 0 {
		panic(<-panics) // the handler of the request recovers
	}
	return cmp.Or(failures...)
}

// catchUp returns once OnApply and Applied reflect every operation on subs that was acknowledged
// before the call.
func (sr *stateReader) catchUp(ctx context.Context, subs []ids.Subgroup) error {
	return waitKillable(ctx, func(ctx context.Context) error {
		return inParallel(len(subs), func(i int) error {
			_, err := sr.store.ReadLatest(ctx, subs[i])
			return err
		})
	})
}
