package changes

import (
	"cmp"
	"context"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A Feed returns all events below a directory; see package changefeed.
type Feed func(context.Context, mountcall.WatchRequest) (mountcall.WatchReply, error)

// Watch serves mountcall.Watch. It passes on the events of the feed that the caller could also find by
// listing history. A request may name any directory, because each event is checked.
func Watch(c *command.Call, feed Feed, req mountcall.WatchRequest) (reply mountcall.WatchReply, err error) {
	if feed == nil {
		return reply, errs.New(errs.NotSupported, "this mount has no change feed")
	}
	// Such a caller passes every check, also on a mount that hides history.
	privileged := c.Creds.ReadsAll()
	if !privileged {
		if err := c.Admit(); err != nil {
			return reply, err
		}
	}
	if req.Dir == 0 {
		return beginWatch(c, feed, req)
	}
	page, err := feed(c.Ctx, req)
	reply.Through = page.Through
	for _, e := range page.Events {
		visible := func(name mountcall.WatchName) bool {
			if privileged || err != nil {
				return privileged
			}
			var ok bool
			ok, err = mayWatch(c, name.Dirs, e.At)
			return ok
		}
		if !e.Restrict(visible) {
			continue
		}
		if e.What != mountcall.WatchRename {
			e.Names = e.Names[:1]
		}
		reply.Events = append(reply.Events, e)
	}
	return reply, err
}

// beginWatch finds the directory and the starting point.
func beginWatch(c *command.Call, feed Feed, req mountcall.WatchRequest) (reply mountcall.WatchReply, _ error) {
	names, err := command.SplitPath(req.Path)
	if err != nil {
		return reply, err
	}
	now, err := c.Reads.Latest(c.Ctx, ids.Namespace)
	if err != nil {
		return reply, err
	}
	found, err := c.WalkLive(now, names)
	if err != nil {
		return reply, err
	}
	dir := found[len(found)-1].Ino
	switch inode, err := namespace.Stat(now, dir); {
	case err != nil || len(found) <= len(names):
		return reply, hint.Add(errs.New(errs.NotFound, "%s does not exist", req.Path), "watch its parent")
	case !inode.IsDir():
		return reply, hint.Add(errs.New(errs.NotDirectory, "%s is not a directory", req.Path),
			"name the directory that it is in")
	case !c.Creds.May(namespace.PermissionOf(now, dir, &inode), namespace.MayRead|namespace.MayExecute):
		return reply, hint.Add(command.ErrDenied(req.Path),
			"watching a directory needs the rights to read and search it")
	}
	reply, err = feed(c.Ctx, req)
	reply.Dir = dir
	return reply, err
}

// mayWatch reports whether the caller may list and search a chain of directories at a timestamp. If
// thinning has left that unknown, it fails unless they are closed now, so that no event is skipped
// silently.
func mayWatch(c *command.Call, dirs []ids.Ino, at hlc.Timestamp) (bool, error) {
	check := func(at hlc.Timestamp) error {
		for _, dir := range dirs {
			if err := cmp.Or(c.Viewer.CheckSearch(dir, at), c.Viewer.CheckList(dir, at)); err != nil {
				return err
			}
		}
		return nil
	}
	err := check(at)
	if state.KindOf(err) == errs.Stale {
		if now, failed := c.History.Present(c.Ctx); failed == nil && check(now) != nil {
			return false, nil
		}
	}
	if state.KindOf(err) == errs.AccessDenied {
		return false, nil
	}
	return err == nil, err
}
