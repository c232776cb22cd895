package vfs

import (
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// The kernel checks permissions, but knows neither the flags of chattr(1) nor history budgets.

// A ruleChecker applies those rules to the changes of open files, and clears the privileges of a file
// that is modified.
type ruleChecker struct {
	store   Store
	leases  Leases
	kernel  Kernel
	reads   *FileReader
	ops     *operations
	counter *ChangeCounter
	changes atomic.Uint64 // applied operations that changed inode flags, file capabilities or quotas
}

var (
	errImmutable  = errs.New(errs.NotPermitted, "the file is immutable")
	errAppendOnly = errs.New(errs.NotPermitted, "the file is append-only")
)

// mayOpen fails if a file's inode flags forbid opening it with the open(2) flags how.
func mayOpen(inode *namespace.Inode, how uint32) error {
	truncates := how&unix.O_TRUNC != 0
	switch {
	case !IsWritable(how) && !truncates:
	case inode.Flags&namespace.Immutable != 0:
		return errImmutable
	case inode.Flags&namespace.AppendOnly != 0 && (truncates || how&unix.O_APPEND == 0):
		return errAppendOnly
	}
	return nil
}

// maySet fails if an inode's flags forbid the requested change of size or times. The namespace
// checks the other attributes itself.
func maySet(inode *namespace.Inode, c *AttrChange) error {
	// Linux lets an append-only inode be touched, which means that both times become the present.
	touches := c.Atime.Kind == contents.TimeNow && c.Mtime.Kind == contents.TimeNow
	switch {
	case inode.Flags&namespace.Immutable != 0 && (c.setsTimes() || c.SetSize):
		return errImmutable
	case inode.Flags&namespace.AppendOnly != 0 && (c.setsTimes() && !touches || c.SetSize):
		return errAppendOnly
	}
	return nil
}

// mayOverwrite fails if the file is append-only. The kernel does not know that flag, so it lets a
// process that opened the file for appending clear O_APPEND or punch holes.
func (rc *ruleChecker) mayOverwrite(ctx index.Scope, h *Handle) error {
	if h.Flags&unix.O_APPEND == 0 {
		return nil // mayOpen has passed h, so the file was not append-only when it was opened
	}
	_, inode, err := rc.reads.inode(ctx, h.File)
	if err == nil && inode.Flags&namespace.AppendOnly != 0 {
		return errAppendOnly
	}
	return err
}

// mayChange fails if the file has become immutable since it was opened, or if the quota or user
// that is charged for the file has exceeded a history budget. It also refreshes the file's quota
// ID. The handle remembers a success until any flags, file capabilities or quotas change, so that
// most writes need not read the inode.
func (rc *ruleChecker) mayChange(ctx index.Scope, h *Handle) error {
	changes := rc.changes.Load()
	if h.ruleChanges.Load() == changes {
		return nil
	}
	r, inode, err := rc.reads.currentInode(ctx, h.File)
	if err != nil {
		return err
	}
	return rc.checkRules(h, changes, r, &inode)
}

// exceedsBudget reports whether mayChange refuses a change for the history budget. A failed read does
// not fail the request.
func (rc *ruleChecker) exceedsBudget(ctx *state.Caller, h *Handle) bool {
	return h.ruleChanges.Load() != rc.changes.Load() && state.KindOf(rc.mayChange(index.NewScope(ctx), h)) == errs.OverQuota
}

// checkRules is mayChange for an inode that has been read from r. changes must be the value of
// rc.changes from before the read, so that a change during the read causes another check.
func (rc *ruleChecker) checkRules(h *Handle, changes uint64, r index.Reader, inode *namespace.Inode) error {
	h.File.mutableState().quota.Store(uint64(inode.Quota))
	h.mayHaveCaps.Store(inode.XattrBytes != 0)
	if inode.Flags&namespace.Immutable != 0 {
		return errImmutable
	}
	if namespace.Refused(r, inode) {
		return errs.New(errs.OverQuota, "the history budget is exceeded")
	}
	if r.Err() == nil {
		h.ruleChanges.Store(changes)
	}
	return r.Err()
}

// killCapabilities clears the capabilities of a file that anybody modifies, even root. If
// killCapabilities fails, the file must not be modified: the new code would run with the old
// capabilities. The caller must have called mayChange.
//
// The kernel clears capabilities itself only for writes through its cache, which appends and
// O_DIRECT bypass. The kernel also remembers that a file has no capabilities, although another
// mount may add some.
func (rc *ruleChecker) killCapabilities(ctx *state.Caller, h *Handle) error {
	if !h.mayHaveCaps.Load() {
		return nil
	}
	f := h.File
	r, inode, err := rc.reads.inode(ctx, f)
	if err != nil {
		return err
	}
	if namespace.Privileged(r, f.Ino, inode, namespace.AttrKillCaps) {
		_, err = rc.ops.do(ctx, ids.Namespace, namespace.SetAttr{Ino: f.Ino, Valid: namespace.AttrKillCaps}.Encode())
		return f.StaleIfMissing(err)
	}
	if err := r.Err(); err != nil {
		return err
	}
	h.mayHaveCaps.Store(false)
	return nil
}

// killPrivileges clears the setuid and setgid bits and the capabilities of a file that an
// unprivileged caller modifies. If it fails, the file must not be modified.
func (rc *ruleChecker) killPrivileges(ctx *state.Caller, f *File) error {
	if rc.unprivileged(ctx, f) {
		return nil // avoids waiting for the delivery of earlier writes
	}
	names := rc.counter.names.Load()
	r, inode, err := rc.reads.inode(ctx, f)
	if err != nil {
		return err
	}
	how, err := rc.privilegesToKill(ctx, r, f.Ino, inode)
	if err != nil {
		return err
	}
	if how == 0 {
		if inode.Mode&namespace.ModeSetgid == 0 {
			// Remember the result, or each write would read the inode, and so wait for the previous
			// write. With a setgid bit, the result depends on the caller.
			f.mutableState().unprivilegedAt.Store(names + 1)
		}
		return nil
	}
	_, err = rc.ops.do(ctx, ids.Namespace, namespace.SetAttr{Ino: f.Ino, Valid: how}.Encode())
	rc.kernel.ExpireAttrs(f)
	return f.StaleIfMissing(err)
}

// unprivileged reports whether a file is known, without blocking, to have nothing that
// killPrivileges would clear.
func (rc *ruleChecker) unprivileged(ctx index.Scope, f *File) bool {
	names := rc.counter.names.Load()
	if f.state().unprivilegedAt.Load() == names+1 {
		return true
	}
	if !rc.store.CanReadLatest(ids.Namespace) {
		return false
	}
	r := state.Draft(ctx, rc.store, rc.leases)
	inode, err := namespace.Stat(r, f.Ino)
	if err != nil || namespace.Privileged(r, f.Ino, inode, namespace.AttrKillPriv|namespace.AttrKillSetgid) ||
		r.Err() != nil {
		return false
	}
	f.mutableState().unprivilegedAt.Store(names + 1)
	return true
}

// privilegesToKill returns the mask that clears an inode's privileges when the caller modifies it,
// or 0 if it has none. Root and members of the group preserve a setgid bit that confers no
// privilege, as in setattr_should_drop_sgid in Linux's fs/attr.c.
func (rc *ruleChecker) privilegesToKill(
	ctx *state.Caller, r index.Reader, ino ids.Ino, inode namespace.Inode,
) (namespace.AttrMask, error) {
	how := namespace.AttrKillPriv
	if inode.Mode&namespace.ModeSetgid != 0 {
		if uid, gid := ctx.Owner(); uid != 0 && gid != inode.GID &&
			!slices.Contains(ctx.Credentials().Groups, inode.GID) {
			how |= namespace.AttrKillSetgid
		}
	}
	if !namespace.Privileged(r, ino, inode, how) {
		return 0, r.Err()
	}
	return how, nil
}

// killUnlessRoot is killPrivileges for requests that do not say whether the caller has CAP_FSETID.
// It assumes that only root has CAP_FSETID. A change by root still clears the file's capabilities.
func (rc *ruleChecker) killUnlessRoot(ctx *state.Caller, h *Handle) error {
	f := h.File
	if rc.unprivileged(ctx, f) {
		return nil
	}
	if uid, _ := ctx.Owner(); uid == 0 {
		return rc.killCapabilities(ctx, h)
	}
	return rc.killPrivileges(ctx, f)
}
