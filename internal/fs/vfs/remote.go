package vfs

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// IsRemote reports whether this node has no replica of a subgroup.
func IsRemote(store Replica, sub ids.Subgroup) bool {
	_, local := store.Locate(sub)
	return !local
}

func (fs *FS) isColocated(f *File) bool { return fs.store.Colocated(fs.store.DataShard(f.Ino)) }

// ByGroup splits subgroups by their group. An operation waits until the mount's earlier operations
// in other groups are durable, so background work finishes one group before it starts the next.
func ByGroup(store Replica, subs []ids.Subgroup) [][]ids.Subgroup {
	groups := map[ids.Group][]ids.Subgroup{}
	for _, sub := range subs {
		group, _ := store.Locate(sub)
		groups[group] = append(groups[group], sub)
	}
	return slices.Collect(maps.Values(groups))
}

// DataShards returns the numbers of all data shards.
func DataShards(store Replica) []ids.Subgroup {
	subs := make([]ids.Subgroup, store.DataShards())
	for i := range subs {
		subs[i] = ids.Subgroup(i + 1)
	}
	return subs
}

const (
	// DownAfter is the outage from which a group counts as down. Work that concerns several groups
	// then goes on without it.
	DownAfter = time.Second
	// OutagePollInterval is how often a waiting read checks for an outage.
	OutagePollInterval = 100 * time.Millisecond
)

// ErrGroupDown is the error of a read that does not wait for a group that is down.
var ErrGroupDown = errs.New(errs.IO, "the group is down")

// IsDown reports whether the group of a subgroup is down.
func IsDown(store Replica, sub ids.Subgroup) bool {
	outage, err := store.Outage(sub)
	return outage >= DownAfter || err != nil
}

// Fetch returns the result of read, which uses index.Readers of sub. Those take no context and wait
// for as long as their group is down. So if the caller is killed or the Store gives up on the group,
// read continues in the background and its result is discarded. An impatient caller gets
// ErrGroupDown instead of waiting for a data shard.
func Fetch[T any](
	ctx context.Context, store Store, sub ids.Subgroup, read func(context.Context) (T, error),
) (T, error) {
	if c, ok := ctx.(*Caller); ok && c.Impatient && sub != ids.Namespace {
		return FetchUnlessDown(ctx, store, sub, read)
	}
	if !IsRemote(store, sub) {
		return read(ctx)
	}
	return awaitRead(ctx, read, func() error { _, err := store.Outage(sub); return err })
}

// FetchUnlessDown is like Fetch, but fails with ErrGroupDown if the group is down or goes down.
func FetchUnlessDown[T any](
	ctx context.Context, store Store, sub ids.Subgroup, read func(context.Context) (T, error),
) (result T, err error) {
	if store.Colocated(sub) || store.CanReadLatest(sub) {
		return read(ctx)
	}
	check := func() error {
		if IsDown(store, sub) {
			return ErrGroupDown
		}
		return nil
	}
	if err := check(); err != nil {
		return result, err
	}
	return awaitRead(ctx, read, check)
}

// FetchNames is Fetch for a read of the namespace that needs no context.
func FetchNames[T any](ctx context.Context, store Store, read func() (T, error)) (T, error) {
	return Fetch(ctx, store, ids.Namespace, func(context.Context) (T, error) { return read() })
}

// FetchAny is like Fetch for a read of any subgroups. It waits until ctx ends.
func FetchAny[T any](ctx context.Context, read func() T) (T, error) {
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
				o.panic = fmt.Sprint(v, "\n", string(debug.Stack()))
			}
			done <- o
		}()
		o.value, o.err = read(reading)
	}()
	poll := time.NewTicker(OutagePollInterval)
	defer poll.Stop()
	var o outcome
	err = WaitKillable(ctx, func(ctx context.Context) error {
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

// MaxParallelReads bounds the concurrent reads of InParallel.
const MaxParallelReads = 16

// InParallel calls do for each index below count, and returns one of the errors.
func InParallel(count int, do func(i int) error) error {
	if count == 1 {
		return do(0)
	}
	var all sync.WaitGroup
	failures := make([]error, min(count, MaxParallelReads))
	panics := make(chan string, len(failures))
	for first := range failures {
		all.Go(func() {
			defer func() {
				if v := recover(); v != nil {
					panics <- fmt.Sprint(v, "\n", string(debug.Stack()))
				}
			}()
			for i := first; i < count; i += MaxParallelReads {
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
