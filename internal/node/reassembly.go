package node

import (
	"context"
	"math"
	"reflect"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/clock"
	"dfs/internal/node/datadir"
	"dfs/internal/node/reassembly"
	"dfs/internal/node/rebalance"
	"dfs/shards/arbiter"
)

const (
	// manifestPeriod is how often the disks hear that the groups have merely advanced. They hear of all else at once.
	manifestPeriod = 10 * time.Second
	// reassemblyRetry is the pause after a disk has failed at the end of a reassembly.
	reassemblyRetry = time.Second
)

// keepManifest keeps the manifest on the node's disks up to date until ctx ends.
func (n *instance) keepManifest(ctx context.Context) {
	var shape, written datadir.Manifest // shape is written without what a busy cluster keeps changing
	var writtenAt time.Time
	for ctx.Err() == nil {
		snapshot, changed := n.registry.Snapshot()
		if len(n.disks.List()) > 1 && n.engine.Serving() {
			records := rebalance.Decode(snapshot, n.cfg.ID)
			m := datadir.Manifest{
				Nodes: n.engine.Members(), Layout: records.Layout, Groups: records.Groups,
				Clients: n.clients.server.Attached(), LastClient: n.clients.server.LastID(),
			}
			next := withoutLandmarks(m)
			if m.Layout.Planned() && (!reflect.DeepEqual(next, shape) || time.Since(writtenAt) >= manifestPeriod) {
				m.Time = n.engine.Progress().Time
				shape = next
				written = m
				writtenAt = time.Now()
			}
			if written.Layout.Planned() {
				n.disks.SetManifest(written) // also for a change of the disks
			}
		}
		(*tasks.Scheduler)(nil).Select(ctx, tasks.Aligned(manifestPeriod), changed, n.disks.Changed(), nil)
	}
}

func withoutLandmarks(m datadir.Manifest) datadir.Manifest {
	records := map[ids.Group]arbiter.Record{}
	for g, r := range m.Groups {
		r.Landmark = landmark.Landmark{}
		records[g] = r
	}
	m.Groups = records
	return m
}

// surveyDisks prepares a reassembly, if the data directory is waiting for one. It precedes the opening of the disks.
func (n *instance) surveyDisks() (*reassembly.Config, error) {
	r, err := datadir.ReadReassembly(n.data.Path)
	if r == nil || err != nil {
		return nil, err
	}
	n.log.Info("examining the replicas on the disks")
	survey, err := n.data.Survey()
	return &reassembly.Config{
		Self: n.cfg.ID, Data: n.data.Path, Reassembly: *r, Survey: survey, Logger: n.log, Now: n.clock.Now,
	}, err
}

// openReassembly completes the result of surveyDisks, which may be nil.
func (n *instance) openReassembly(c *reassembly.Config) {
	n.api.assembled = make(chan struct{})
	if c == nil {
		n.members.RefuseWhile(n.api.recovering.Load)
		close(n.api.assembled)
		return
	}
	c.Registry = n.registry
	c.Configured = n.engine.Members
	c.Reserve = func(ctx context.Context, lastNode, lastClient ids.NodeID) error {
		if err := n.members.ReserveIDs(ctx, lastNode); err != nil {
			return err
		}
		return n.clients.server.ReserveIDs(ctx, lastClient)
	}
	n.api.reassembly = reassembly.New(*c)
	n.members.Reassemble(c.Reassembly.Former, n.api.reassembly.IsOpen)
}

// reassemble does the node's part of a reassembly, if there is one, and then closes controlAPI.assembled.
func (n *instance) reassemble(ctx context.Context) {
	if n.api.reassembly == nil {
		return
	}
	plan, err := n.api.reassembly.Run(ctx)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		n.engine.Abandon(err)
		return
	}
	for _, loss := range plan.Losses {
		n.log.Warn("the recovery from disks gives up changes", "what", loss)
	}
	for err := n.finishReassembly(plan); err != nil; err = n.finishReassembly(plan) {
		n.log.Warn("cannot finish the recovery from disks; retrying", "err", err)
		if !tasks.Sleep(ctx, reassemblyRetry) {
			return
		}
	}
	n.log.Info("the cluster has been recovered from its disks", "without", plan.Missing)
	close(n.api.assembled)
}

func (n *instance) finishReassembly(plan reassembly.Plan) error {
	if plan.MissedSince != 0 {
		if err := n.data.SetAmended(); err != nil { // the plan has the evidence of all replicas
			return err
		}
		if err := n.data.SetRecovered(clock.Period{From: plan.MissedSince, Until: plan.MissedUntil}); err != nil {
			return err
		}
	}
	return n.disks.FinishReassembly(plan.Copies[n.cfg.ID])
}

// whenAssembled calls run, after the end of a reassembly if there is one. It does not if ctx ends first.
func (n *instance) whenAssembled(ctx context.Context, run func(context.Context)) {
	select {
	case <-n.api.assembled:
		run(ctx)
	case <-ctx.Done():
	}
}

// releaseFormerHolders ends what the mounts of a cluster that was reassembled have left in the namespace.
func (n *instance) releaseFormerHolders(ctx context.Context) error {
	return reassembly.CleanUp(ctx, n.registry, func(ctx context.Context, holder ids.NodeID) error {
		return n.clients.ReleaseLocks(ctx, holder, math.MaxUint32)
	})
}

// giveUpDisks handles control.Reassemble.
func (c *controlAPI) giveUpDisks(ctx context.Context, req control.ReassembleRequest) (control.Reassembly, error) {
	if c.reassembly == nil {
		return control.Reassembly{}, errs.New(errs.Invalid, "the cluster is not being recovered from its disks")
	}
	reply, err := c.reassembly.GiveUp(ctx, req)
	return reply, c.members.WrapTimeout(ctx, err)
}
