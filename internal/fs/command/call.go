package command

import (
	"context"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/fs/usage"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Store is what the commands need of the cluster. vfs.Store documents the methods.
type Store interface {
	state.Replica
	state.Archive
	Self() ids.NodeID
	Physical() hlc.Timestamp
	ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (n int, err error)
	Usage(ctx context.Context, q usage.Query) (usage.Report, error)
}

// A Mount is what the calls to one mount share.
type Mount struct {
	Store   Store
	Reads   *state.Reader
	History *history.History
	Root    ids.Ino // the directory that the mount shows
	Manager bool    // see fusefs.Config
	Tenant  bool    // likewise

	mountItems atomic.Int64 // the part of sharedItems that its calls hold
}

// A Caller describes who makes a call, and from where.
type Caller struct {
	Dir      ids.Ino           // the live directory to which paths are relative
	UID      uint32            // the filesystem user ID, as it is stored
	Creds    state.Credentials // as of the end of the request
	ReadOnly error             // why the call may change nothing, or nil
	Covered  []string          // the paths from Root, with a leading slash, that other mounts hide from the caller
}

// ErrUnknownMount is the Caller.ReadOnly of a caller that may have come through a read-only mount.
var ErrUnknownMount = hint.Add(errs.New(errs.NotPermitted, "dfs cannot tell whether this mount is read-only"),
	"run the command on a writable mount that is attached to the caller's mount namespace")

// A Call is one request of a command. The kernel has checked only that the caller may open Dir, so the
// handler must check every other permission.
type Call struct {
	*Mount
	Caller
	// Ctx ends when the command goes away, and when the mount pauses or ends. The handler must then return soon.
	Ctx    *state.Caller
	Viewer *history.Viewer
	// Send passes a reply that is not the last one, of the call's reply type. It blocks until the
	// command has started to read the previous one, and fails once a read of Ctx has failed.
	Send func(reply any) error

	changes, extra atomic.Int64 // see CheckItems and Hold
	items          atomic.Int64 // their sum, as included in sharedItems
	paths          atomic.Int64 // see HoldPath
}

// NewCall begins a call. The caller must call End, and pass the result through index.Outcome.
func (m *Mount) NewCall(ctx *state.Caller, caller Caller, send func(reply any) error) *Call {
	m.Reads.Refresh(ctx)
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
	if c.Viewer.Admit() == nil {
		return nil
	}
	err := errs.New(errs.AccessDenied, "history is not available to this user on this mount")
	if c.Tenant {
		return hint.Add(err, "see the parameter history of the volume's StorageClass")
	}
	return hint.Add(err, "see the setting history in the configuration of the mount")
}

// isAdministrator reports whether the caller may purge and set quotas. Root needs CAP_SYS_ADMIN, as for
// quotactl(2), so the root of a container that was given a directory may not. An ordinary user may if it runs
// the mount, because it then owns the keys of the node or client.
func (c *Call) isAdministrator() bool {
	if c.UID == 0 {
		return c.Creds.Capable(unix.CAP_SYS_ADMIN)
	}
	return c.Creds.Is(uint32(os.Geteuid())) && c.Creds.Reach.Mount == nil
}

const administratorHint = "run the command as the user that runs dfs, or with sudo; root needs CAP_SYS_ADMIN"
