package command

import (
	"cmp"
	"context"
	"path"
	"slices"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// A Purger carries out the calls mountcall.Purge and mountcall.Purges for an authorized caller. Its
// paths are relative to the root of the filesystem, and it leaves Dir in its replies empty.
type Purger interface {
	Purge(ctx context.Context, q retain.PurgeRequest, mode mountcall.PurgeMode) (mountcall.PurgeReply, error)
	Purges(ctx context.Context, q mountcall.PurgesRequest) (mountcall.PurgesReply, error)
}

// Purge serves mountcall.Purge. p is nil if the mount cannot purge.
func Purge(c *Call, p Purger, req mountcall.PurgeRequest) (reply mountcall.PurgeReply, _ error) {
	dir, err := c.admitPurger(p)
	if err != nil {
		return reply, err
	}
	if c.ReadOnly == ErrUnknownMount {
		return reply, c.ReadOnly
	} else if c.ReadOnly != nil {
		return reply, hint.Add(errs.New(errs.ReadOnly, "the mount is read-only"), "run dfs purge on a node")
	}
	if _, err := SplitPath(req.Path); err != nil {
		return reply, err
	}
	q := retain.PurgeRequest{ID: req.ID, Origin: c.Store.Self(), UID: c.UID, Path: path.Join(dir, req.Path)}
	reply, err = p.Purge(c.Ctx, q, req.PurgeMode)
	reply.Dir = dir
	if err == nil && req.DryRun {
		err = completePlan(c.Ctx, p, q, req.WithSiblings, &reply)
	}
	return reply, err
}

// completePlan adds the siblings to the plan of the purge q, if withSiblings is set. It then leaves in
// plan.Shared only the paths that the purge does not cover, each once.
//
// The caller deletes a sibling through its own mount, so the plan includes only the siblings below
// plan.Dir. A path that begins with "?/" is in a directory whose name has expired.
func completePlan(
	ctx context.Context, p Purger, q retain.PurgeRequest, withSiblings bool, plan *mountcall.PurgeReply,
) error {
	included := map[string]bool{}
	for i, sibling := range plan.Siblings {
		if !withSiblings || !mountcall.Within(sibling.Path, plan.Dir) || strings.HasPrefix(sibling.Path, "?/") {
			continue
		}
		ofSibling := q
		ofSibling.Path = sibling.Path
		more, err := p.Purge(ctx, ofSibling, mountcall.PurgeMode{DryRun: true, Sibling: true})
		if err != nil {
			return err
		}
		included[sibling.Path] = true
		plan.Siblings[i].Included = true
		plan.Siblings[i].Spared = more.Spared()
		plan.Strays = max(plan.Strays, more.Strays) // most are the same files
		plan.Doubt = cmp.Or(plan.Doubt, more.Doubt)
		plan.Shared = append(plan.Shared, more.Shared...)
		plan.Omitted += more.Omitted
	}
	listed := map[mountcall.SharedPath]bool{}
	plan.Shared = slices.DeleteFunc(plan.Shared, func(s mountcall.SharedPath) bool {
		repeated := listed[s]
		listed[s] = true
		return repeated || included[s.Path] || mountcall.Within(s.Path, q.Path)
	})
	return nil
}

// Purges serves mountcall.Purges.
func Purges(c *Call, p Purger, req mountcall.PurgesRequest) (reply mountcall.PurgesReply, _ error) {
	dir, err := c.admitPurger(p)
	if err != nil {
		return reply, err
	}
	reply, err = p.Purges(c.Ctx, req)
	reply.Dir = dir
	return reply, err
}

// admitPurger checks that the caller may know about purges, and returns the path of c.Dir.
func (c *Call) admitPurger(p Purger) (dir string, _ error) {
	switch {
	case c.Root == ids.RootIno && !c.isAdministrator(): // on a confined mount, sudo would not help
		return "", hint.Add(errs.New(errs.AccessDenied, "only root may purge"), "%s", administratorHint)
	case c.Root == ids.RootIno && p == nil:
		return "", hint.Add(errs.New(errs.AccessDenied, "this mount cannot purge"), "run dfs purge on a node")
	case c.Root != ids.RootIno:
		return "", hint.Add(errs.New(errs.AccessDenied, "a mount that is confined to a directory may not purge"),
			"run dfs purge on a node")
	}
	return c.dirPath()
}
