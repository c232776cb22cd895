package rebalance

import (
	"context"
	"time"

	"dfs/internal/ids"
	"dfs/internal/registry"
	"dfs/shards/group"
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
		names, err := c.cfg.Router.ReadDurable(limited, ids.Namespace)
		timedOut := limited.Err() != nil && ctx.Err() == nil
		if cancel(); err == nil {
			mark := local.Mark(names)
			return mark, c.cfg.Router.Err() // the readers of a closed router find no rows
		}
		if !timedOut {
			return 0, err
		}
	}
}

// Revive tells the shards of other groups that the namespace has been rewound, and has the given mark.
// It waits for all of them.
func (c *Controller) Revive(ctx context.Context, others []ids.Subgroup, mark uint64) error {
	publish := func(mark *uint64) error {
		return registry.Update(ctx, c.cfg.Registry, markKey, func(*uint64) (*uint64, error) { return mark, nil })
	}
	if err := publish(&mark); err != nil {
		return err
	}
	if err := c.cfg.Router.Revive(ctx, others, mark); err != nil {
		return err
	}
	return publish(nil)
}
