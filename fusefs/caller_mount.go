package fusefs

import (
	"slices"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/command"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
)

var errIdmapped = hint.Add(errs.New(errs.NotPermitted, "dfs cannot read the mapping of this idmapped mount"),
	"that takes Linux 6.15 and a node that runs as root; or read the history under a name like @t=-10m")

var errUnmapped = errs.New(errs.NotPermitted, "this idmapped mount does not map the caller's user and group")

// credentialsOf returns the credentials of a thread that may have used any of the mounts that it sees.
func (c *Config) credentialsOf(thread uint32) state.Credentials {
	return proc.CredentialsOn(thread, func(uid uint32) []mountpoint.Mount {
		return c.recentMounts.Of(thread, uid, c.mountDevice)
	})
}

// inspectCaller describes the thread that makes a call on a directory, as far as /proc shows it. It fails if
// the call must be refused.
func (cs *callServer) inspectCaller(thread, uid uint32, dir *node) (command.Caller, error) {
	c := command.Caller{Dir: dir.Ino, UID: uid}
	open, err := proc.MountsOfOpenDir(thread, cs.cfg.mountDevice, dir.Ino)
	if err != nil {
		c.Creds = cs.cfg.credentialsOf(thread)
	} else {
		c.Creds = proc.CredentialsOn(thread, func(uint32) []mountpoint.Mount { return open })
	}
	if c.Creds.Identified {
		c.UID = c.Creds.UID
	} else if slices.ContainsFunc(open, func(m mountpoint.Mount) bool { return m.Idmapped }) {
		return c, errIdmapped
	}
	for _, m := range open {
		c.Covered = append(c.Covered, m.Covered...)
	}
	switch {
	case cs.cfg.ReadOnly || slices.ContainsFunc(open, func(m mountpoint.Mount) bool { return m.ReadOnly }):
		c.ReadOnly = errReadOnlyMount
	case c.Creds.Is(ids.UnknownUID) || slices.Contains(c.Creds.Groups, ids.UnknownUID):
		c.ReadOnly = errUnmapped
	case len(open) == 0:
		c.ReadOnly = command.ErrUnknownMount
	}
	return c, nil
}
