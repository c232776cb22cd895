package fusefs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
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

const (
	// downAfter is the outage from which a group counts as down. Work that concerns several groups
	// then goes on without it.
	downAfter = time.Second
	// outagePollInterval is how often a waiting read checks for an outage.
	outagePollInterval = 100 * time.Millisecond
)

var errGroupDown = errs.New(errs.IO, "the group is down")

// isDown reports whether the group of a subgroup is down.
func isDown(store Replica, sub ids.Subgroup) bool {
	outage, err := store.Outage(sub)
	return outage >= downAfter || err != nil
}

// fetch returns the result of read, which uses index.Readers of sub. Those take no context and wait
// for as long as their group is down. So if the caller is killed or the Store gives up on the group,
// read continues in the background and its result is discarded. An impatient caller gets
// errGroupDown instead of waiting for a data shard.
func fetch[T any](
	ctx context.Context, store readerStore, sub ids.Subgroup, read func(context.Context) (T, error),
) (T, error) {
	if c, ok := ctx.(*caller); ok && c.impatient && sub != ids.Namespace {
		return fetchUnlessDown(ctx, store, sub, read)
	}
	if !isRemote(store, sub) {
		return read(ctx)
	}
	return awaitRead(ctx, read, func() error { _, err := store.Outage(sub); return err })
}

// fetchUnlessDown is like fetch, but fails with errGroupDown if the group is down or goes down.
func fetchUnlessDown[T any](
	ctx context.Context, store readerStore, sub ids.Subgroup, read func(context.Context) (T, error),
) (result T, err error) {
	if store.Local() || store.CanReadLatest(sub) {
		return read(ctx)
	}
	check := func() error {
		if isDown(store, sub) {
			return errGroupDown
		}
		return nil
	}
	if err := check(); err != nil {
		return result, err
	}
	return awaitRead(ctx, read, check)
}

// fetchNames is fetch for a read of the namespace that needs no context.
func fetchNames[T any](ctx context.Context, store readerStore, read func() (T, error)) (T, error) {
	return fetch(ctx, store, ids.Namespace, func(context.Context) (T, error) { return read() })
}

// fetchAny is like fetch for a read of any subgroups. It waits until ctx ends.
func fetchAny[T any](ctx context.Context, store Replica, read func() T) (T, error) {
	if store.Local() {
		return read(), nil
	}
	return awaitRead(ctx, func(context.Context) (T, error) { return read(), nil }, func() error { return nil })
}

// awaitRead runs read in a goroutine, and waits killably until it returns or check fails.
func awaitRead[T any](
	ctx context.Context, read func(context.Context) (T, error), check func() error,
) (result T, err error) {
	type outcome struct {
		value T
		err   error
		panic string
	}
	reading, abandon := context.WithCancel(context.WithoutCancel(ctx))
	defer abandon()
	done := make(chan outcome, 1)
	go func() {
		var o outcome
		defer func() {
			if v := recover(); v != nil {
				o.panic = fmt.Sprint(v, "\n", stack())
			}
			done <- o
		}()
		o.value, o.err = read(reading)
	}()
	poll := time.NewTicker(outagePollInterval)
	defer poll.Stop()
	var o outcome
	err = waitKillable(ctx, func(ctx context.Context) error {
		for {
			select {
			case o = <-done:
				return nil
			case <-ctx.Done():
				return errs.Wrap(errs.Interrupted, ctx.Err(), "reading remote state")
			case <-poll.C:
				if err := check(); err != nil {
					return err
				}
			}
		}
	})
	if o.panic != "" {
		panic(o.panic) // the handler of the request recovers
	}
	return o.value, cmp.Or(err, o.err)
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
// before the call. It skips the subgroups whose group is down, and returns them.
func (sr *stateReader) catchUp(ctx context.Context, subs []ids.Subgroup) (down []ids.Subgroup, err error) {
	var mu sync.Mutex
	err = waitKillable(ctx, func(ctx context.Context) error {
		down = nil
		return inParallel(len(subs), func(i int) error {
			_, err := fetchUnlessDown(ctx, sr.store, subs[i], func(ctx context.Context) (index.Reader, error) {
				return sr.store.ReadLatest(ctx, subs[i])
			})
			if errors.Is(err, errGroupDown) || err != nil && isDown(sr.store, subs[i]) {
				mu.Lock()
				defer mu.Unlock()
				down, err = append(down, subs[i]), nil
			}
			return err
		})
	})
	return down, err
}
