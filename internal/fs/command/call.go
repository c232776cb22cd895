package command

import (
	"sync/atomic"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

// A Mount is what the calls to one mount share.
type Mount struct {
	Store   vfs.Store
	Reads   *vfs.StateReader
	History *history.History
	Root    ids.Ino // the directory that the mount shows

	items atomic.Int64 // the sum of Call.items
}

// A Caller describes who makes a call, and from where.
type Caller struct {
	Dir      ids.Ino         // the live directory to which paths are relative
	UID      uint32          // the filesystem user ID
	Creds    vfs.Credentials // as of the end of the request
	ReadOnly error           // why the call may change nothing, or nil
}

// ErrUnknownMount is the Caller.ReadOnly of a caller that may have come through a read-only mount.
var ErrUnknownMount = hint.Add(errs.New(errs.NotPermitted, "dfs cannot tell whether this mount is read-only"),
	"dfs must see the command's open files and mounts in /proc: run both as one user in one PID namespace, "+
		"or give dfs CAP_SYS_PTRACE")

// A Call is one request of a command. The kernel has checked only that the caller may open Dir, so the
// handler must check every other permission.
type Call struct {
	*Mount
	Caller
	// Ctx ends when the command goes away, and when the mount pauses or ends. The handler must then return soon.
	Ctx    *vfs.Caller
	Viewer *history.Viewer
	// Send passes a reply that is not the last one, of the call's reply type. It blocks until the
	// command has started to read the previous one, and fails once a read of Ctx has failed.
	Send func(reply any) error

	changes, extra atomic.Int64 // see CheckItems and Hold
	items          atomic.Int64 // their sum, as included in Mount.items
}

// NewCall begins a call. The caller must call End, and pass the result through index.Outcome.
func (m *Mount) NewCall(ctx *vfs.Caller, caller Caller, send func(reply any) error) *Call {
	c := &Call{Mount: m, Caller: caller, Ctx: ctx}
	c.Send = func(reply any) error {
		if err := ctx.ReadErr(); err != nil {
			return err
		}
		return send(reply)
	}
	c.Viewer = m.History.ViewerAs(ctx, &c.Creds)
	return c
}

// Admit fails with errs.AccessDenied unless the mount lets the caller use history.
func (c *Call) Admit() error {
	if c.Viewer.Admit() != nil {
		return hint.Add(errs.New(errs.AccessDenied, "history is not available to this user on this mount"),
			"see the setting history in the configuration of the mount")
	}
	return nil
}

// isAdministrator reports whether the caller is root with CAP_SYS_ADMIN, which quotactl(2) takes too.
// The root of a container that was given a directory is not.
func (c *Call) isAdministrator() bool { return c.UID == 0 && c.Creds.Capable(unix.CAP_SYS_ADMIN) }

const administratorHint = "run the command with sudo; root needs CAP_SYS_ADMIN, and the mount must see its process"
