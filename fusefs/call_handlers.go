package fusefs

import (
	"context"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/fs/changes"
	"dfs/internal/fs/command"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/rpc"
	"dfs/namespace"
)

// handlers returns the handlers of all methods, which act for the caller of c. A handler returns the last
// reply, and must return soon after c.Ctx has ended.
func (cs *callServer) handlers(c *command.Call) rpc.Mux {
	mux := rpc.Mux{}
	handleCall(mux, c, mountcall.Time, command.Time)
	handleCall(mux, c, mountcall.Usage, command.Usage)
	handleCall(mux, c, mountcall.Log, changes.Log)
	handleCall(mux, c, mountcall.Moments, changes.Moments)
	handleCall(mux, c, mountcall.PathAt, changes.PathAt)
	handleCall(mux, c, mountcall.Diff, changes.Diff)
	handleCall(mux, c, mountcall.FindLag, cs.callFindLag)
	handleCall(mux, c, mountcall.Restore, cs.callRestore)
	handleCall(mux, c, mountcall.Watch, cs.callWatch)
	handleCall(mux, c, mountcall.SetKeep, cs.callSetKeep)
	handleCall(mux, c, mountcall.SetExcluded, cs.callSetExcluded)
	handleCall(mux, c, mountcall.SetQuota, cs.callSetQuota)
	handleCall(mux, c, mountcall.Purge, cs.callPurge)
	handleCall(mux, c, mountcall.Purges, cs.callPurges)
	handleCall(mux, c, mountcall.Overview, cs.callOverview)
	if cs.cfg.moreCalls != nil {
		cs.cfg.moreCalls(mux, c)
	}
	return mux
}

func handleCall[Req, Reply any](
	mux rpc.Mux, c *command.Call, def mountcall.Call[Req, Reply], fn func(*command.Call, Req) (Reply, error),
) {
	def.Method.Handle(mux, func(_ context.Context, req Req) (Reply, error) { return fn(c, req) })
}

// beginChange is vfs.FS.BeginChange for a command. It does nothing for a dry run.
func (cs *callServer) beginChange(c *command.Call, dryRun bool) error {
	if dryRun || c.ReadOnly != nil {
		return nil
	}
	return cs.fs.BeginChange(c.Ctx, cs.cfg.Root)
}

func (cs *callServer) callRestore(c *command.Call, req mountcall.RestoreRequest) (mountcall.RestoreReply, error) {
	if err := cs.beginChange(c, req.DryRun); err != nil {
		return mountcall.RestoreReply{}, err
	}
	return cs.restorer.Restore(c, req)
}

func (cs *callServer) callFindLag(c *command.Call, req mountcall.LagRequest) (mountcall.LagReply, error) {
	return changes.FindLag(c, func() { cs.awaitWrites(c.Ctx) }, req)
}

// awaitWrites waits until the shards have the writes that have returned on any mount. It gives up as a
// snapshot does, and reports no failure: a reader of history must not depend on a full disk, or on a
// group that the reader does not need.
func (cs *callServer) awaitWrites(ctx context.Context) {
	if cs.cfg.ReadOnly { // a read-only client may not recall the writes of all mounts
		return
	}
	_ = cs.fs.Reads.SettleAll(index.NewScope(ctx))
	ctx, cancel := context.WithTimeout(ctx, namespace.SnapshotPatience)
	defer cancel()
	_ = cs.cfg.Store.Outbox().Deliver(ctx)
}

func (cs *callServer) callWatch(c *command.Call, req mountcall.WatchRequest) (mountcall.WatchReply, error) {
	return changes.Watch(c, cs.cfg.Watch, req)
}

func (cs *callServer) callSetKeep(c *command.Call, req mountcall.SetKeepRequest) (mountcall.SetKeepReply, error) {
	if err := cs.beginChange(c, req.Consent.DryRun); err != nil {
		return mountcall.SetKeepReply{}, err
	}
	return command.SetKeep(c, cs.fs, req)
}

func (cs *callServer) callSetExcluded(c *command.Call, req mountcall.SetExcludedRequest) (struct{}, error) {
	if err := cs.beginChange(c, false); err != nil {
		return struct{}{}, err
	}
	return command.SetExcluded(c, cs.fs, req)
}

func (cs *callServer) callSetQuota(c *command.Call, req mountcall.SetQuotaRequest) (mountcall.SetQuotaReply, error) {
	if err := cs.beginChange(c, req.Consent.DryRun); err != nil {
		return mountcall.SetQuotaReply{}, err
	}
	return command.SetQuota(c, cs.fs, req)
}

func (cs *callServer) callPurge(c *command.Call, req mountcall.PurgeRequest) (mountcall.PurgeReply, error) {
	if !req.DryRun && c.ReadOnly == nil {
		if err := cs.fs.BeginPurge(c.Ctx); err != nil {
			return mountcall.PurgeReply{}, err
		}
	}
	reply, err := command.Purge(c, cs.cfg.Purger, req)
	if err == nil && !req.DryRun {
		cs.purges.dropPages(c.Ctx) // other mounts do so when they hear of it
	}
	return reply, err
}

func (cs *callServer) callPurges(c *command.Call, req mountcall.PurgesRequest) (mountcall.PurgesReply, error) {
	return command.Purges(c, cs.cfg.Purger, req)
}

func (cs *callServer) callOverview(c *command.Call, _ struct{}) (*control.Overview, error) {
	if cs.cfg.Overview == nil {
		return nil, errs.New(errs.NotSupported, "this mount does not know its cluster")
	}
	return cs.cfg.Overview(c.Ctx)
}
