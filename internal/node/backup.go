package node

import (
	"context"

	"dfs/internal/api/control"
	"dfs/internal/backup/format"
	"dfs/internal/backup/intake"
	"dfs/internal/backup/shipper"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/replicas"
	"dfs/internal/rpc"
	"dfs/shards/placement"
)

// openBackup creates the components that write a backup and receive one, and attaches every replica to the first.
func (n *instance) openBackup() {
	s := shipper.New(shipper.Config{
		Self: n.cfg.ID, Shards: n.data.Shards, Registry: n.registry, Router: n.router, Logger: n.log,
		Cluster: func() format.Descriptor { return format.Descriptor{Cluster: n.cfg.Cluster, Created: n.engine.Born()} },
		// After dfs node recover, a round must not complete before the namespace has recorded the loss.
		IsLeader: func() bool { return n.members.IsLeader() && !n.api.recovering.Load() },
		Nodes:    func() (all, running []ids.NodeID) { return n.engine.Members(), n.placement.Running() },
		Promised: n.data.Promised,
		Stored:   n.placement.Stored, Now: n.clock.Now, Expiry: n.clock.Expiry, Open: n.opts.OpenTarget,
		Activity: func() (sum uint64) { // without the root group, in which the backup records its own progress
			for _, r := range n.host.Replicas() {
				sum += uint64(r.Engine.Progress().Version)
			}
			return sum
		},
	})
	n.host.OnStart(func(r *replicas.Replica) func(context.Context) {
		return func(ctx context.Context) { s.Serve(ctx, r.Replica, r.IsLeader) }
	})
	n.api.shipper = s
	n.api.intake = &intake.Intake{
		Shards: n.data.Shards, Registry: n.registry, Router: n.router, Logger: n.log,
		IsLeader: n.members.IsLeader, HasBackup: func() bool { return s.Status() != nil },
		Self: n.cfg.ID, Root: newRoot(), Cluster: n.placement.Cluster, Room: n.disks.Room,
	}
	n.api.intake.Register()
}

// addBackupCommands adds the handlers of dfs backup.
func (c *controlAPI) addBackupCommands(mux rpc.Mux) {
	control.InitBackup.Handle(mux, func(ctx context.Context, s control.BackupSettings) (none rpc.None, _ error) {
		return none, c.explain(ctx, c.shipper.Init(ctx, s))
	})
	control.SetBackup.Handle(mux, func(ctx context.Context, req control.BackupChange) (control.BackupChangeReply, error) {
		reply, err := c.shipper.Set(ctx, req)
		return reply, c.explain(ctx, err)
	})
	control.SyncBackup.Handle(mux, func(ctx context.Context, full bool) (control.BackupSync, error) {
		reply, err := c.shipper.Sync(ctx, full)
		return reply, c.explain(ctx, err)
	})
	control.AwaitBackup.Handle(mux, func(ctx context.Context, want control.BackupSync) (*control.Backup, error) {
		return c.shipper.Await(ctx, want)
	})
	control.ReportBackupDamage.Handle(mux, func(ctx context.Context, d control.BackupDamage) (string, error) {
		known, err := c.shipper.ReportDamage(ctx, d)
		return known, c.explain(ctx, err)
	})
	control.ListExcluded.Handle(mux, func(ctx context.Context, _ rpc.None) ([]string, error) {
		paths, err := c.shipper.Excluded(ctx)
		return paths, c.explain(ctx, err)
	})
	control.CancelBackup.Handle(mux, func(ctx context.Context, none rpc.None) (rpc.None, error) {
		return none, c.explain(ctx, c.shipper.Cancel(ctx))
	})
	control.StopBackup.Handle(mux, func(ctx context.Context, none rpc.None) (rpc.None, error) {
		return none, c.explain(ctx, c.shipper.Stop(ctx))
	})
	control.CheckRestore.Handle(mux, func(ctx context.Context, shards int) (hlc.Timestamp, error) {
		now, err := c.intake.Check(ctx, shards)
		return now, c.explain(ctx, err)
	})
	control.SurveyRestore.Handle(mux, func(ctx context.Context, _ rpc.None) (placement.Site, error) {
		site, err := c.intake.Survey(ctx)
		return site, c.explain(ctx, err)
	})
	control.BeginRestore.Handle(mux, func(ctx context.Context, owner []ids.Group) (uint64, error) {
		move, err := c.intake.Begin(ctx, owner)
		return move, c.explain(ctx, err)
	})
	control.CancelRestore.Handle(mux, func(ctx context.Context, none rpc.None) (rpc.None, error) {
		return none, c.explain(ctx, c.intake.Cancel(ctx))
	})
	control.RestorePhase.Handle(mux, func(ctx context.Context, _ rpc.None) (placement.Phase, error) {
		phase, err := c.intake.Phase(ctx)
		return phase, c.explain(ctx, err)
	})
	control.Import.Handle(mux, func(ctx context.Context, req control.ImportRequest) (none rpc.None, _ error) {
		return none, c.explain(ctx, c.intake.Import(ctx, req))
	})
	control.FinishRestore.Handle(mux, func(ctx context.Context, req control.FinishRestoreRequest) (none rpc.None, _ error) {
		return none, c.explain(ctx, c.intake.Finish(ctx, req))
	})
}
