package rebalance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/move"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/shards/remote"
)

const inventoryMethod remote.Method[rpc.None, inventory] = "inventory"

const (
	inventoryTimeout = time.Second      // after this, Reconcile looks at the group's record again
	claimTimeout     = 10 * time.Second // after this, Reconcile asks all groups again
)

// A postedInventory is the inventory of a replica that waits for its rewind. The replica cannot answer a call, so
// it uses the registry. The entry is valid while the group is in the same view.
type postedInventory struct {
	Inventory inventory  `json:"inventory"`
	Epoch     uint32     `json:"epoch"`
	View      ids.ViewID `json:"view"`
}

func inventoryKey(g ids.Group) string { return fmt.Sprint(inventoryPrefix, g) }

// amendRecords enters Config.Evidence into the records of the groups. It returns when that is durable, or ctx ends.
func (c *Controller) amendRecords(ctx context.Context) {
	for _, g := range slices.Sorted(maps.Keys(c.cfg.Evidence)) {
		amend := func(r *arbiter.Record) (*arbiter.Record, error) {
			if r != nil { // or the group has been deleted
				*r = r.Amend(c.cfg.Self, c.cfg.Evidence[g])
			}
			return r, nil
		}
		for {
			err := registry.Update(ctx, c.cfg.Registry, arbiter.Key(g), amend)
			c.warn(ctx, "amend the record of a group", err)
			if err == nil {
				break
			}
			if c.cfg.Scheduler.Sleep(ctx, retryDelay) != nil {
				return
			}
		}
	}
	c.testified.Store(true)
}

// AwaitRecords waits until every node of the cluster has amended the records of the groups (AR10). It returns at once
// if Config.Evidence is nil, and fails only when ctx ends.
func (c *Controller) AwaitRecords(ctx context.Context) error {
	for !c.amended.Load() {
		_, changed := c.cfg.Registry.Snapshot()
		if s, ok := c.current(); ok && len(s.unheard()) == 0 {
			c.amended.Store(true)
			break
		}
		c.cfg.Scheduler.Select(ctx, retryDelay, changed, nil, nil)
		if ctx.Err() != nil {
			return tasks.Interrupted(ctx)
		}
	}
	return nil
}

// unheard returns the nodes that do not run, or have published no record since they started. The others have no
// Config.Evidence, or have amended the records with it.
func (s *State) unheard() []ids.NodeID {
	heard, _ := s.currentReports(s.Nodes[s.Self].Report)
	return slices.DeleteFunc(s.view.NodeIDs(), func(n ids.NodeID) bool { return slices.Contains(heard, n) })
}

// restoreSkips raises the registry's group.SkipCounter to that of the local replicas. That changes something only
// after a forced recovery. Reconcile cannot do it, because its router would first learn the higher count from one
// group, and could then open no session with the next.
func (c *Controller) restoreSkips(ctx context.Context, s *State) error {
	count := group.Fence{Origin: group.SkipCounter}
	for _, l := range c.cfg.Locals() {
		count.Mount = max(count.Mount, l.SkippedFences())
	}
	if count.Mount <= s.Skipped {
		return nil
	}
	return registry.Fences{Client: c.cfg.Registry}.Raise(ctx, count)
}

// Reconcile brings the layout up to date with the groups after a forced recovery (RB5). Until it has succeeded,
// the node neither plans, nor moves a shard, nor rewinds a replica. It returns at once unless Config.Recovered is
// set, and must not be called concurrently.
//
// Reconcile waits for every group that has a replica in the cluster, because any of them may have the last copy
// of a subgroup. It fails with ErrNamespaceLeft, or when ctx ends.
//
// The result has the nodes and clients that any group knows. The registry may have forgotten their IDs, incarnations
// and fences, which the caller must restore.
func (c *Controller) Reconcile(ctx context.Context) (group.Senders, error) {
	if tasks.Closed(c.reconciled) {
		return nil, nil
	}
	if err := c.AwaitRecords(ctx); err != nil {
		return nil, err
	}
	for {
		found, err := c.takeInventories(ctx)
		if err == nil {
			err = c.reconcileWith(ctx, found)
		}
		if err == nil {
			close(c.reconciled)
			return c.allSenders(found), nil
		}
		if errors.Is(err, ErrNamespaceLeft) {
			return nil, err
		}
		c.warn(ctx, "compare the layout with the groups", err)
		if err := c.cfg.Scheduler.Sleep(ctx, retryDelay); err != nil {
			return nil, err
		}
	}
}

func (c *Controller) allSenders(found map[ids.Group]inventory) group.Senders {
	all := group.Senders{}
	for _, inv := range found {
		for id, sender := range inv.Senders {
			all.Add(id, sender)
		}
	}
	s, _ := c.current()
	for _, r := range s.Groups { // a node may have had a replica, and sent nothing
		for _, id := range r.Holders() {
			all.Add(id, group.Sender{})
		}
	}
	return all
}

// RecoveryWait says what AwaitRecords or Reconcile is waiting for, or returns "". It does not block.
func (c *Controller) RecoveryWait() string {
	if s, ok := c.current(); !c.amended.Load() && (!ok || len(s.unheard()) > 0) {
		awaited := "all survivors"
		if ok { // otherwise the root group has no view, and knows better who is missing
			awaited = ids.Names(s.unheard())
		}
		return "the recovery waits for " + awaited + ", because each may have the latest copy of some files; " +
			"if one cannot start, stop the others, and add it to --lost of dfs node recover on each"
	}
	if g := ids.Group(c.awaited.Load()); g != group.Root {
		s, _ := c.current()
		return fmt.Sprintf("the recovery needs a replica of group %d, which may have the last copy of some files; "+
			"see dfs status on %s", g, ids.Names(s.staying(g, s.Groups[g].Holders(), 0)))
	}
	return ""
}

// reconcileWith is the part of Reconcile that follows the inventories.
//
// Another survivor may have finished already, and may be moving shards. The layout is therefore read after the
// inventories, so that it allows every step of which they tell.
func (c *Controller) reconcileWith(ctx context.Context, found map[ids.Group]inventory) error {
	snapshot, err := c.cfg.Registry.Refresh(ctx)
	if err != nil {
		return err
	}
	layout, _ := registry.Get[placement.Layout](snapshot, placement.LayoutKey)
	claims := findClaims(layout, found)
	if _, err := reconciled(layout, found); err != nil || len(claims) == 0 {
		return err
	}
	// The owners serve before the layout names them. A repetition then finds the same claims.
	for _, sub := range slices.Sorted(maps.Keys(claims)) {
		claim := claims[sub]
		if claim.owner == 0 {
			c.cfg.Logger.Warn("a shard had moved to nodes that are lost; its files are lost; see dfs lost", "shard", sub)
			continue
		}
		c.cfg.Logger.Warn("the registry has missed a move; continuing with the latest copy",
			"subgroup", sub, "group", claim.owner)
		if found[claim.owner].Rewinds { // the rewind makes it serve
			continue
		}
		if err := c.serveClaim(ctx, sub, claim); err != nil {
			return err
		}
	}
	return c.updateLayout(ctx, func(l *placement.Layout) (err error) {
		*l, err = reconciled(*l, found)
		return err
	})
}

// serveClaim makes a group serve its copy of a subgroup, and waits until that is durable.
func (c *Controller) serveClaim(ctx context.Context, sub ids.Subgroup, claim claim) error {
	ctx, cancel := c.cfg.Scheduler.WithTimeout(ctx, claimTimeout)
	defer cancel()
	spec := move.Spec{ID: claim.Move, From: claim.owner, To: claim.owner, Shards: []ids.Subgroup{sub}}
	switch {
	case claim.Move == 0: // the subgroup has never left the first group
		return nil
	case claim.State == group.Sealed:
		return c.moves.Unseal(ctx, spec)
	}
	return c.moves.Activate(ctx, spec) // an owner may still have the table of imported pieces
}

// takeInventories returns the inventory of each group that can have a copy of a subgroup.
func (c *Controller) takeInventories(ctx context.Context) (map[ids.Group]inventory, error) {
	defer c.awaited.Store(uint32(group.Root))
	found := map[ids.Group]inventory{}
	for {
		if err := c.RefreshRoutes(ctx); err != nil {
			return nil, err
		}
		s, ok := c.current()
		i := slices.IndexFunc(s.Layout.Groups, func(g placement.Group) bool {
			_, answered := found[g.ID]
			r := s.Groups[g.ID]
			return !answered && g.EmptySince == 0 && r.View > 0 && len(s.staying(g.ID, r.Holders(), 0)) > 0
		})
		if ok && i < 0 {
			return found, nil
		}
		if ok {
			g := s.Layout.Groups[i].ID
			c.awaited.Store(uint32(g))
			if inv, answered := c.askGroup(ctx, s, g); answered {
				found[g] = inv
				continue
			}
		}
		if err := c.cfg.Scheduler.Sleep(ctx, retryDelay); err != nil {
			return nil, err
		}
	}
}

// askGroup returns the inventory of a group, unless the group does not answer soon.
func (c *Controller) askGroup(ctx context.Context, s *State, g ids.Group) (_ inventory, answered bool) {
	snapshot, _ := c.cfg.Registry.Snapshot()
	posted, ok := registry.Get[postedInventory](snapshot, inventoryKey(g))
	if ok && posted.Epoch == s.Groups[g].Epoch && posted.View == s.Groups[g].View {
		return posted.Inventory, len(posted.Inventory.Shards) == s.Shards+1
	}
	ctx, cancel := c.cfg.Scheduler.WithTimeout(ctx, inventoryTimeout)
	defer cancel()
	inv, err := inventoryMethod.Call(ctx, c.cfg.Router, g, rpc.None{})
	return inv, err == nil && len(inv.Shards) == s.Shards+1
}

// serveInventory handles inventoryMethod. What it reports is current, and durable.
func (c *Controller) serveInventory(ctx context.Context, r *group.Replica, _ rpc.None) (inv inventory, _ error) {
	if err := r.Sync(ctx, c.cfg.Scheduler); err != nil {
		return inv, err
	}
	for sub := range ids.Subgroup(c.cfg.Shards + 1) {
		inv.Shards = append(inv.Shards, r.Holding(sub))
	}
	inv.Senders = group.SendersOf(r.Index)
	if err := r.Index.Err(); err != nil {
		return inv, err
	}
	return inv, r.Sync(ctx, c.cfg.Scheduler)
}

// AwaitLayout waits until a replica that was out of date may follow the layout with its rewind, which drops the
// subgroups that the layout gives to other groups. That is at once, except after a forced recovery. AwaitLayout then
// tells Reconcile what the replica has. It fails only when ctx ends.
func (c *Controller) AwaitLayout(ctx context.Context, r *group.Replica) error {
	for !tasks.Closed(c.reconciled) {
		if r.Engine.Serving() {
			c.warn(ctx, "publish what a replica has", c.postInventory(ctx, r))
		}
		c.cfg.Scheduler.Select(ctx, retryDelay, c.reconciled, nil, nil)
		if ctx.Err() != nil {
			return errs.Wrap(errs.Interrupted, ctx.Err(), "wait for the layout")
		}
	}
	return nil
}

// postInventory stores the postedInventory of a replica that has an open view.
func (c *Controller) postInventory(ctx context.Context, r *group.Replica) error {
	inv, err := c.serveInventory(ctx, r, rpc.None{})
	if err != nil {
		return err
	}
	inv.Rewinds = true
	return registry.Update(ctx, c.cfg.Registry, inventoryKey(r.ID), func(*postedInventory) (*postedInventory, error) {
		s, _ := c.current()
		return &postedInventory{inv, s.Groups[r.ID].Epoch, s.Groups[r.ID].View}, nil
	})
}
