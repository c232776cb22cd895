package rebalance

import (
	"context"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/group"
	"dfs/shards/move"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// markKey holds group.Replica.Mark of a namespace that is being rewound. Such a namespace cannot be
// read, and waits for all shards, some of which may need its mark before they can serve.
const markKey = "mark"

// markPatience is how long Mark waits for the namespace before it looks at the registry again.
const markPatience = time.Second

// Mark returns what a shard that has lost changes needs to know of the namespace. local is any
// replica. Mark waits until the namespace is available or is being rewound.
func (c *Controller) Mark(ctx context.Context, local *group.Replica) (uint64, error) {
	for {
		snapshot, err := c.cfg.Registry.Refresh(ctx)
		if mark, ok := registry.Get[uint64](snapshot, markKey); ok || err != nil {
			return mark, err
		}
		limited, cancel := c.cfg.Scheduler.WithTimeout(ctx, markPatience)
		var mark uint64
		err = index.Read(limited, func(ctx index.Scope) error {
			names, err := c.cfg.Router.ReadDurable(ctx, ids.Namespace)
			if err == nil {
				mark = local.Mark(names)
			}
			return err
		})
		timedOut := limited.Err() != nil && ctx.Err() == nil
		cancel()
		if err == nil || !timedOut {
			return mark, err
		}
	}
}

// Revive tells the shards of other groups that the namespace has been rewound, and has the given mark.
// It waits for all of them.
func (c *Controller) Revive(ctx context.Context, others []ids.Subgroup, mark uint64) error {
	publish := func(mark *uint64) error {
		return registry.Update(ctx, c.cfg.Registry, markKey, func(*uint64) (*uint64, error) { return mark, nil })
	}
	err := c.updateLayout(ctx, func(l *placement.Layout) error {
		l.Mark = max(l.Mark, mark)
		return nil
	})
	if err == nil {
		err = publish(&mark)
	}
	if err != nil {
		return err
	}
	if err := c.reviveOwners(ctx, others, mark); err != nil {
		return err
	}
	return publish(nil)
}

// reviveOwners is move.Mover.Revive. It starts over when a shard changes its owner, because a group that
// has been given up never answers.
func (c *Controller) reviveOwners(ctx context.Context, subs []ids.Subgroup, mark uint64) error {
	owners := func() (all []ids.Group) {
		for _, sub := range subs {
			g, _ := c.cfg.Router.Locate(sub)
			all = append(all, g)
		}
		return all
	}
	for {
		attempt, cancel := context.WithCancel(ctx)
		before := owners()
		watcher := tasks.Group{Scheduler: c.cfg.Scheduler}
		watcher.Go(func() {
			for c.cfg.Scheduler.Sleep(attempt, tickPeriod) == nil && slices.Equal(owners(), before) {
			}
			cancel()
		})
		err := c.moves.Revive(attempt, subs, mark)
		moved := attempt.Err() != nil && ctx.Err() == nil
		cancel()
		watcher.Wait()
		if err == nil || !moved {
			return err
		}
	}
}

// rewindSource prepares the source of a move to serve again, although the destination may have
// accepted changes that are now lost. It skips the subgroups that an earlier attempt has unsealed.
func (c *Controller) rewindSource(ctx context.Context, source *group.Replica, spec move.Spec) (err error) {
	all := spec.Shards
	spec.Shards = slices.DeleteFunc(slices.Clone(all), func(sub ids.Subgroup) bool {
		return source.State(sub) != group.Sealed
	})
	if len(spec.Shards) == 0 {
		return nil
	}
	s, _ := c.current()
	var mark, revived uint64 // shards that go back together with the namespace need neither
	if all[0] != ids.Namespace {
		if mark, err = c.Mark(ctx, source); err != nil {
			return err
		}
		revived = s.Layout.Mark // a later Revive waits for the source
	}
	err = c.moves.Rewind(ctx, spec, func(sub ids.Subgroup) uint64 {
		if sub == ids.Namespace {
			return s.Layout.Mark
		}
		return mark
	}, revived)
	if err != nil || spec.Shards[0] != ids.Namespace {
		return err
	}
	var others []ids.Subgroup
	for sub := range ids.Subgroup(s.Shards + 1) {
		if !slices.Contains(all, sub) {
			others = append(others, sub)
		}
	}
	// The replica cannot restart while it is acquired, so that must not include a wait for its group.
	if !source.Acquire() {
		return errs.New(errs.Unavailable, "the replica of group %d has stopped", source.ID)
	}
	mark = source.Mark(source.Index.At(ids.Namespace, hlc.Latest))
	source.Release()
	return c.Revive(ctx, others, mark)
}
