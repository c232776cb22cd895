package fusefs

import (
	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/fs/changes"
	"dfs/internal/fs/command"
	"dfs/internal/leaf/errs"
)

func init() {
	handleCall(mountcall.Time, onMount(command.Time))
	handleCall(mountcall.Usage, onMount(command.Usage))
	handleCall(mountcall.Log, onMount(changes.Log))
	handleCall(mountcall.Moments, onMount(changes.Moments))
	handleCall(mountcall.Diff, onMount(changes.Diff))
	handleCall(mountcall.Watch, (*callServer).callWatch)
	handleCall(mountcall.Restore, (*callServer).callRestore)
	handleCall(mountcall.SetKeep, (*callServer).callSetKeep)
	handleCall(mountcall.SetQuota, (*callServer).callSetQuota)
	handleCall(mountcall.Purge, (*callServer).callPurge)
	handleCall(mountcall.Purges, (*callServer).callPurges)
	handleCall(mountcall.Overview, (*callServer).callOverview)
}

// onMount adapts a handler that needs no more of the mount than its command.Call has.
func onMount[Req, Reply any](
	fn func(*command.Call, Req) (Reply, error),
) func(*callServer, *command.Call, Req) (Reply, error) {
	return func(_ *callServer, c *command.Call, req Req) (Reply, error) { return fn(c, req) }
}

func (cs *callServer) callWatch(c *command.Call, req mountcall.WatchRequest) (mountcall.WatchReply, error) {
	return changes.Watch(c, cs.cfg.Watch, req)
}

func (cs *callServer) callRestore(c *command.Call, req mountcall.RestoreRequest) (mountcall.RestoreReply, error) {
	return cs.restorer.Restore(c, req)
}

func (cs *callServer) callSetKeep(c *command.Call, req mountcall.SetKeepRequest) (struct{}, error) {
	return command.SetKeep(c, cs.fs, req)
}

func (cs *callServer) callSetQuota(c *command.Call, req mountcall.SetQuotaRequest) (struct{}, error) {
	return command.SetQuota(c, cs.fs, req)
}

func (cs *callServer) callPurge(c *command.Call, req mountcall.PurgeRequest) (mountcall.PurgeReply, error) {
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
