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
	handleCall(mountcall.Watch, (*filesystem).callWatch)
	handleCall(mountcall.Restore, (*filesystem).callRestore)
	handleCall(mountcall.SetKeep, (*filesystem).callSetKeep)
	handleCall(mountcall.SetQuota, (*filesystem).callSetQuota)
	handleCall(mountcall.Purge, (*filesystem).callPurge)
	handleCall(mountcall.Purges, (*filesystem).callPurges)
	handleCall(mountcall.Overview, (*filesystem).callOverview)
}

// onMount adapts a handler that needs no more of the mount than its command.Call has.
func onMount[Req, Reply any](
	fn func(*command.Call, Req) (Reply, error),
) func(*filesystem, *command.Call, Req) (Reply, error) {
	return func(_ *filesystem, c *command.Call, req Req) (Reply, error) { return fn(c, req) }
}

func (f *filesystem) callWatch(c *command.Call, req mountcall.WatchRequest) (mountcall.WatchReply, error) {
	return changes.Watch(c, f.cfg.Watch, req)
}

func (f *filesystem) callRestore(c *command.Call, req mountcall.RestoreRequest) (mountcall.RestoreReply, error) {
	return f.restorer.Restore(c, req)
}

func (f *filesystem) callSetKeep(c *command.Call, req mountcall.SetKeepRequest) (struct{}, error) {
	return command.SetKeep(c, f.fs, req)
}

func (f *filesystem) callSetQuota(c *command.Call, req mountcall.SetQuotaRequest) (struct{}, error) {
	return command.SetQuota(c, f.fs, req)
}

func (f *filesystem) callPurge(c *command.Call, req mountcall.PurgeRequest) (mountcall.PurgeReply, error) {
	reply, err := command.Purge(c, f.cfg.Purger, req)
	if err == nil && !req.DryRun {
		f.dropPurgedPages(c.Ctx) // other mounts do so when they hear of it
	}
	return reply, err
}

func (f *filesystem) callPurges(c *command.Call, req mountcall.PurgesRequest) (mountcall.PurgesReply, error) {
	return command.Purges(c, f.cfg.Purger, req)
}

func (f *filesystem) callOverview(c *command.Call, _ struct{}) (*control.Overview, error) {
	if f.cfg.Overview == nil {
		return nil, errs.New(errs.NotSupported, "this mount does not know its cluster")
	}
	return f.cfg.Overview(c.Ctx)
}
