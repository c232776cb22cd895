package fusefs

import (
	"slices"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/command"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
)

var errIdmapped = hint.Add(errs.New(errs.NotPermitted, "the path leads through an idmapped mount"),
	"use a mount without an ID mapping, or read the history under a name like @t=-10m")

// inspectCaller describes the thread that makes a call on a directory. It fails if the call must be
// refused.
func (cs *callServer) inspectCaller(thread, uid uint32, dir *node) (command.Caller, error) {
	c := command.Caller{Dir: dir.Ino, UID: uid}
	open, err := proc.MountsOfOpenDir(thread, cs.cfg.mountDevice, dir.Ino)
	c.Creds = proc.CredentialsOf(thread)
	switch {
	case cs.cfg.ReadOnly || slices.ContainsFunc(open, func(m mountpoint.Mount) bool { return m.ReadOnly }):
		c.ReadOnly = errReadOnlyMount
	case len(open) == 0:
		c.ReadOnly = command.ErrUnknownMount
	}
	switch {
	case c.Creds.IsRoot():
	case slices.ContainsFunc(open, func(m mountpoint.Mount) bool { return m.Idmapped }):
		return c, errIdmapped
	case len(open) == 0 && (err == nil || proc.MayBeIdmapped(thread, cs.cfg.mountDevice)):
		c.Creds = vfs.Credentials{}
	}
	return c, nil
}
