package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// IsRemote reports whether this node has no replica of a subgroup.
func IsRemote(store Replica, sub ids.Subgroup) bool {
	_, local := store.Locate(sub)
	return !local
}

// ByGroup splits subgroups by their group. An operation waits until the mount's earlier operations
// in other groups are durable, so background work finishes one group before it starts the next.
func ByGroup(store Replica, subs []ids.Subgroup) [][]ids.Subgroup {
	groups := map[ids.Group][]ids.Subgroup{}
	for _, sub := range subs {
		group, _ := store.Locate(sub)
		groups[group] = append(groups[group], sub)
	}
	var split [][]ids.Subgroup
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		split = append(split, groups[group])
	}
	return split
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

// Outages is the part of a Store that knows which groups are unavailable; see Replica.
type Outages interface {
	Outage(sub ids.Subgroup) (time.Duration, error)
}

// IsDown reports whether the group of a subgroup is down.
func IsDown(store Outages, sub ids.Subgroup) bool {
	outage, err := store.Outage(sub)
	return outage >= DownAfter || err != nil
}

// CheckUp fails with ErrGroupDown if IsDown holds.
func CheckUp(store Outages, sub ids.Subgroup) error {
	if IsDown(store, sub) {
		return ErrGroupDown
	}
	return nil
}

// UnlessDown is like index.Read, but fails with ErrGroupDown if the group of sub is down or goes
// down. It does wait for a Colocated subgroup: the namespace is then down too, so the mount has
// nothing else to go on with.
func UnlessDown(ctx context.Context, store Replica, sub ids.Subgroup, work func(index.Scope) error) error {
	if store.Colocated(sub) {
		return index.Read(ctx, work)
	}
	return Until(ctx, store.Scheduler(), func() error { return CheckUp(store, sub) }, work)
}

// Until is like index.Read, but calls check at the start and periodically during waits. If check
// returns an error, the wait fails with that error.
func Until(ctx context.Context, scheduler *tasks.Scheduler, check func() error, work func(index.Scope) error) error {
	if err := check(); err != nil {
		return err
	}
	s := &checkedScope{Context: ctx, scheduler: scheduler, check: check}
	return index.Outcome(s, work(s))
}

type checkedScope struct {
	context.Context
	index.Failure
	scheduler *tasks.Scheduler
	check     func() error
}

func (s *checkedScope) Wait(step func(context.Context) error) error {
	return WaitKillable(s.Context, func(ctx context.Context) error {
		limited, stop := context.WithCancelCause(ctx)
		defer stop(nil)
		defer s.scheduler.AfterFunc(OutagePollInterval, func() { // most waits end sooner
			var err error
			WatchCaller(limited, s.scheduler, func() bool {
				err = s.check()
				return err != nil
			}, func() { stop(err) })
		})()
		err := step(limited)
		if err != nil && limited.Err() != nil && ctx.Err() == nil {
			return context.Cause(limited)
		}
		return err
	})
}

// MaxParallelReads bounds the concurrent reads of InParallel.
const MaxParallelReads = 16

// InParallel calls do for each index below count, and returns one of the errors. scheduler is nil for
// the Go runtime.
func InParallel(scheduler *tasks.Scheduler, count int, do func(i int) error) error {
	if count == 1 {
		return do(0)
	}
	all := tasks.Group{Scheduler: scheduler}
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

// UntilOutage is Until for optional work. It gives up without an error once any group is down.
func UntilOutage(ctx context.Context, store Store, work func(index.Scope) error) error {
	checkAllUp := func() error {
		if HasOutage(store) {
			return ErrGroupDown
		}
		return nil
	}
	err := Until(ctx, store.Scheduler(), checkAllUp, work)
	if errors.Is(err, ErrGroupDown) {
		return nil
	}
	return err
}
