package fusefs

import (
	"context"
	"path"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A Purger carries out the calls mountcall.Purge and mountcall.Purges for an authorized caller. Its
// paths are relative to the root of the filesystem, and it leaves Dir in its replies empty.
type Purger interface {
	Purge(ctx context.Context, q namespace.PurgeRequest, dryRun bool) (mountcall.PurgeReply, error)
	Purges(ctx context.Context, q mountcall.PurgesRequest) (mountcall.PurgesReply, error)
}

func init() {
	handleCall(mountcall.Purge, (*filesystem).callPurge)
	handleCall(mountcall.Purges, (*filesystem).callPurges)
}

func (f *filesystem) callPurge(c *call, req mountcall.PurgeRequest) (reply mountcall.PurgeReply, _ error) {
	dir, err := f.admitPurger(c)
	if err != nil {
		return reply, err
	}
	if c.readOnly == errUnknownMount {
		return reply, c.readOnly
	} else if c.readOnly != nil {
		return reply, hint.Add(errs.New(errs.ReadOnly, "the mount is read-only"), "run dfs purge on a node")
	}
	if _, err := splitPath(req.Path); err != nil {
		return reply, err
	}
	q := namespace.PurgeRequest{ID: req.ID, Origin: f.store.Self(), UID: c.owner.Uid, Path: path.Join(dir, req.Path)}
	reply, err = f.cfg.Purger.Purge(c.ctx, q, req.DryRun)
	if err == nil && !req.DryRun {
		f.dropPurgedPages(c.ctx) // other mounts do so when they hear of it
	}
	reply.Dir = dir
	return reply, err
}

func (f *filesystem) callPurges(c *call, req mountcall.PurgesRequest) (reply mountcall.PurgesReply, _ error) {
	dir, err := f.admitPurger(c)
	if err != nil {
		return reply, err
	}
	reply, err = f.cfg.Purger.Purges(c.ctx, req)
	reply.Dir = dir
	return reply, err
}

// admitPurger checks that the caller may know about purges, and returns the path of c.dir.
func (f *filesystem) admitPurger(c *call) (dir string, _ error) {
	switch {
	case !c.isAdministrator():
		return "", hint.Add(errs.New(errs.AccessDenied, "only root may purge"), "%s", administratorHint)
	case f.cfg.Root != ids.RootIno || f.cfg.Purger == nil:
		return "", hint.Add(errs.New(errs.AccessDenied, "a mount that is confined to a directory may not purge"),
			"run dfs purge on a node")
	}
	r, err := f.reads.Latest(c.ctx, ids.Namespace)
	if err != nil {
		return "", err
	}
	steps, err := namespace.Path(r, f.nodes.root, c.dir)
	if err != nil {
		return "", err
	}
	dir = "."
	for _, step := range steps[1:] {
		if step.Name == "" {
			return "", errs.New(errs.NotFound, "the directory has been removed")
		}
		dir = path.Join(dir, step.Name)
	}
	return dir, nil
}
