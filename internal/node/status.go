package node

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/host/config"
	"dfs/internal/host/memlimit"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/internal/node/maintenance"
	"dfs/internal/node/membership"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/slow"
)

// statusTimeout limits the wait for the engine's status. The event loop may be busy, but never
// blocks for long.
const statusTimeout = 2 * time.Second

// viewChangeTime is how long a change of the view may take before it counts as an outage.
const viewChangeTime = 1500 * time.Millisecond

// status returns the node's status. It is partial while the node is starting or stopping.
func (c *controlAPI) status(ctx context.Context) (*control.Status, error) {
	st := c.observe(ctx)
	st.Health = health.Assess(st)
	return st, nil
}

// observe returns the status without its verdict.
func (c *controlAPI) observe(ctx context.Context) *control.Status {
	ctx, release, ready := c.gate.enter(ctx)
	defer release()
	if ready {
		c.awaitViewChange(ctx)
	}
	phase, lasted := c.gate.currentPhase()
	st := &control.Status{
		Node: c.cfg.ID, Cluster: c.cfg.Cluster, Phase: phase, PID: os.Getpid(), Program: c.program,
		Build: dataformat.Self(), Incarnation: c.data.Incarnation, Started: c.started, Now: c.clock.Time(), Clock: c.clock.Status(),
		Mount: c.cfg.Mount, Data: c.data.Path, Listen: c.cfg.Listen,
		Memory:  memlimit.Usage(),
		Members: []control.Member{}, Nodes: []control.Node{}, Subgroups: []control.Subgroup{},
		Groups: []control.Group{},
	}
	st.MountProblem, st.MountHides = c.mount.report()
	st.Limits = c.mount.stats().Limits
	st.PhaseSince = st.Now.Add(-lasted)
	c.members.AddIdentity(st)
	if !ready {
		return st
	}
	if i := slices.IndexFunc(st.Nodes, func(n control.Node) bool { return n.Node == st.Node }); i >= 0 {
		own := c.report()
		st.Nodes[i].Host = own.Host
		st.Nodes[i].Faults = own.Faults
	}
	if phase == control.Waiting {
		st.Reason = c.waitReason(ctx)
	}
	st.Reassembling = !tasks.Closed(c.assembled) && c.reassembly.IsOpen()
	c.members.AddLinks(st)
	st.Clients = c.clients.server.Status()
	c.members.AddClientsBehind(st.Keys)
	st.Upgrade = c.finalizer.Status(ctx)
	st.Leases = c.store.LeaseStats()
	st.Losses = c.store.LossStats()
	c.addLogs(st)
	st.Scrub = c.scrubStatus()
	st.Backup = c.shipper.Status()
	st.Restoring = c.intake.Restoring()
	st.Retention = c.tasks.Retention(ctx)
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	engine, err := c.engine.Status(ctx)
	if err != nil {
		if st.Phase == control.Serving {
			st.Phase = control.Waiting
			st.PhaseSince = time.Time{}
			st.Reason = "its replica of group 0 does not answer"
		}
		return st
	}
	c.addEngine(st, &engine)
	var listing sync.WaitGroup // both wait for groups that are down
	if st.Phase == control.Serving {
		listing.Go(func() { addPrograms(ctx, c.hub, st) })
	}
	c.placement.AddStatus(ctx, st)
	listing.Wait()
	c.addFailures(st)
	if st.Reason == "" {
		st.Reason = c.replicaReason(ctx)
	}
	for i, n := range st.Nodes {
		if !engine.Open && !n.Connected && n.DownSince.IsZero() { // no view has recorded it
			st.Nodes[i].DownSince = st.PhaseSince
		}
	}
	return st
}

// awaitViewChange waits while the root group changes its view, as it does when a node joins.
func (c *controlAPI) awaitViewChange(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, viewChangeTime)
	defer cancel()
	for !c.engine.Serving() {
		engine, err := c.engine.Status(ctx)
		if err != nil || engine.ClosedFor == 0 || engine.ClosedFor > viewChangeTime ||
			!tasks.Sleep(ctx, replicaPollPeriod) {
			return
		}
	}
}

// addLogs sums up the logs of the running replicas.
func (c *controlAPI) addLogs(st *control.Status) {
	st.Log.Storage = c.storage.Medium
	st.Log.GC = c.tasks.LastGC()
	st.Log.Free = max(0, c.storage.Space.Disk().Available)
	for _, g := range c.groups() {
		c.withReplica(g, func(r localReplica) {
			bytes, segments := r.storage.Log.Size()
			st.Log.Bytes += bytes
			st.Log.Saved += r.storage.Log.Saved()
			st.Log.Segments += segments
			st.Log.Syncs += r.storage.Log.Syncs()
			st.Log.End += uint64(r.storage.Log.End())
			st.Log.Durable += uint64(r.storage.Log.Durable())
		})
	}
}

// waitReason says what a node that does not serve yet is waiting for.
func (c *controlAPI) waitReason(ctx context.Context) string {
	if wait := c.placement.RecoveryWait(); !c.engine.Serving() && wait != "" {
		return c.members.WaitReason() + "; " + wait
	}
	if !c.engine.Serving() {
		return c.members.WaitReason()
	}
	if !tasks.Closed(c.assembled) {
		return c.reassembly.Reason()
	}
	if failures := c.host.Failures(); len(failures) > 0 {
		g := slices.Min(slices.Collect(maps.Keys(failures)))
		return cmp.Or(c.replicaReason(ctx), fmt.Sprintf("the replica of group %d has failed: %v", g, failures[g]))
	}
	return cmp.Or(c.replicaReason(ctx), c.placement.RecoveryWait(),
		"waiting for a current replica of the group that holds the namespace")
}

// replicaReason describes the first of the node's replicas of files that does not work normally, if any.
func (c *controlAPI) replicaReason(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	for _, r := range c.host.Replicas() {
		if engine, err := r.Engine.Status(ctx); err == nil && c.engineReason(&engine) != "" {
			return c.engineReason(&engine)
		}
	}
	return ""
}

// engineReason says why a replica does not work normally, or returns "".
func (c *controlAPI) engineReason(engine *shards.Status) string {
	demoted := slices.IndexFunc(engine.Slow, func(m slow.Member) bool { return m.Node == c.cfg.ID && m.Demoted })
	switch {
	case engine.TransferredBytes > 0:
		return fmt.Sprintf("receiving a state transfer from node %d: %v so far",
			engine.FetchSource, config.Size(engine.TransferredBytes>>20<<20))
	case demoted >= 0:
		return fmt.Sprintf("this node's %v is slow: it is a learner until it keeps up", engine.Slow[demoted].Cause)
	case engine.Order.Stalled || errs.KindOf(engine.Evicted) == errs.NoSpace:
		return "the log is out of space: free some on the disk that dfs disk list shows as full"
	case engine.Evicted != nil:
		return "this node has temporarily left the view: " + engine.Evicted.Error()
	case len(engine.Awaited) > 0:
		return fmt.Sprintf("reads wait for data that is only at %s: start one", ids.Names(engine.Awaited))
	case engine.FetchSource != 0:
		return fmt.Sprintf("catching up from node %d", engine.FetchSource)
	}
	return ""
}

// accounts returns the use of quotas and budgets, or nil; see maintenance.Tasks.Accounts.
func (c *controlAPI) accounts(ctx context.Context) *maintenance.Accounts {
	ctx, release, ready := c.gate.enter(ctx)
	defer release()
	if !ready {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return c.tasks.Accounts(ctx)
}

// overview returns what the users of mounts may know of the status.
func (c *controlAPI) overview(ctx context.Context) (*control.Overview, error) {
	st := c.observe(ctx)
	st.Reason = strings.ReplaceAll(st.Reason, c.data.Path, "DATA")
	st.Health = health.Assess(st)
	return st.Overview(), nil
}

// addFailures reports the damaged replicas, or else the first that has failed, unless the node has a
// graver problem.
func (c *controlAPI) addFailures(st *control.Status) {
	engines := c.engines()
	for _, g := range slices.Sorted(maps.Keys(engines)) {
		damage, stuck := engines[g].Rebuilder().Damage()
		if damage == nil {
			continue
		}
		st.Damaged = append(st.Damaged, g)
		if st.Phase != control.Serving {
			continue
		}
		st.Reason = fmt.Sprintf("this node's replica of group %d is damaged, and is being rebuilt: %v", g, damage)
		if stuck != nil {
			st.Reason = fmt.Sprintf("this node's replica of group %d is damaged, and cannot be rebuilt: %v; "+
				"see: dfs scrub", g, stuck)
		}
	}
	if failures := c.host.Failures(); len(failures) > 0 && st.Reason == "" {
		g := slices.Min(slices.Collect(maps.Keys(failures)))
		st.Reason = fmt.Sprintf("this node's replica of group %d has failed: %v", g, failures[g])
	}
}

// addEngine fills in the view, the replication progress and the reason for any stall.
func (c *controlAPI) addEngine(st *control.Status, engine *shards.Status) {
	if !engine.Open && st.Phase == control.Serving {
		// mounted, but calls wait
		st.Phase = control.Waiting
		st.Reason = c.members.WaitReason()
		st.PhaseSince = st.Now.Add(-engine.ClosedFor)
	}
	if st.Phase == control.Waiting && len(engine.LostState) > 0 {
		st.Reason = fmt.Sprintf("no cluster state on %s: are the disks there mounted? "+
			"If they are lost permanently: dfs node recover", ids.Names(engine.LostState))
	}
	c.members.AddView(st, engine)
	o := engine.Order
	st.Groups = append(st.Groups, control.Group{
		Pending: o.Pending, Mismatches: membership.Mismatches(engine), Unavailable: !engine.Open,
		Rings: []control.Ring{{Sender: c.cfg.ID, Used: int64(o.RingUsed), Size: int64(o.RingBytes)}},
	})
	var members []ids.NodeID
	for _, m := range engine.View.Members {
		members = append(members, m.Node)
	}
	for s := range ids.Subgroup(len(engine.Subs)) {
		st.Subgroups = append(st.Subgroups, control.Subgroup{
			Subgroup: s, Name: datadir.SubgroupName(s), Replicas: members,
			Delivered: o.Version.String(), Persisted: o.Durable.String(), Frontier: o.Frontier,
		})
	}
	st.Reason = cmp.Or(c.engineReason(engine), st.Reason)
}

// engines returns the engines of this node's running replicas.
func (c *controlAPI) engines() map[ids.Group]*shards.Node {
	engines := map[ids.Group]*shards.Node{group.Root: c.engine}
	for _, r := range c.host.Replicas() {
		engines[r.ID] = r.Engine
	}
	return engines
}
