package fusefs

import (
	"slices"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
)

var (
	errIdmapped = hint.Add(errs.New(errs.NotPermitted, "the path leads through an idmapped mount"),
		"use a mount without an ID mapping, or read the history under a name like @t=-10m")
	errUnknownMount = hint.Add(errs.New(errs.NotPermitted, "dfs cannot tell whether this mount is read-only"),
		"dfs must see the command's open files and mounts in /proc: run both as one user in one PID namespace, "+
			"or give dfs CAP_SYS_PTRACE")
)

// inspectMount sets c.creds and c.readOnly for a call on a directory. It fails if the call must be
// refused.
func (f *filesystem) inspectMount(c *call, thread uint32, dir *node) error {
	device := f.history.device
	open, err := proc.MountsOfOpenDir(thread, device, dir.ino)
	c.creds = proc.CredentialsOf(thread)
	switch {
	case f.cfg.ReadOnly || slices.ContainsFunc(open, func(m mountpoint.Mount) bool { return m.ReadOnly }):
		c.readOnly = errReadOnlyMount
	case len(open) == 0:
		c.readOnly = errUnknownMount
	}
	switch {
	case c.creds.IsRoot():
	case slices.ContainsFunc(open, func(m mountpoint.Mount) bool { return m.Idmapped }):
		return errIdmapped
	case len(open) == 0 && (err == nil || proc.MayBeIdmapped(thread, device)):
		c.creds = vfs.Credentials{}
	}
	return nil
}
