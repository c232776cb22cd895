package node

import (
	"errors"
	"log/slog"

	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/node/replicas"
)

// The replica of the root group cannot run under replicas.Host like the others. The host starts a replica
// without a view, or rebuilds a damaged one, only on the word of the registry (AR4 and AR5 of package
// arbiter). But a node reads the registry from its own replica of the root group, which would therefore
// wait for itself; see TestRootStartsWithoutRegistry.
//
// The replica of the root group lives as long as the incarnation of its node, because the other nodes
// learn that incarnation from the views of the root group. To repair that replica, the node therefore
// starts a new incarnation. The mount does not depend on the root group, so it is paused and handed to
// the new incarnation as in a live upgrade.

// rootFailure ends an incarnation whose replica of the root group needs a repair.
type rootFailure struct {
	replicas.Failure
	detached bool           // the end of the log was removed or replaced
	state    *mount.Upgrade // with the paused mount, or nil
}

func (f *rootFailure) Error() string { return f.Cause.Error() }
func (f *rootFailure) Unwrap() error { return f.Cause }

// rootFailure returns the failure of the root group's replica that has caused err, or nil if there is no
// such failure or no repair could help.
func (n *instance) rootFailure(err error) *rootFailure {
	if err == nil || n.storage == nil || errors.As(err, new(*groupError)) || n.data.CheckInPlace() != nil {
		return nil
	}
	f := &rootFailure{detached: n.engine != nil && n.storage.Log.CheckOpenFiles() != nil}
	f.Failure = replicas.Failure{
		Cause: n.withCorruptionHint(err, n.data), IndexDamaged: n.storage.IndexDamaged(err) && !f.detached,
		Sole: n.alone(), Served: n.served,
	}
	if unreadable := n.engine == nil && errors.Is(err, errs.Corrupt); unreadable || f.detached || f.Repairable() {
		return f
	}
	return nil
}

// rootRepairs remembers what the node has tried for its replica of the root group. If replicas.Repairs has
// no remedy, it fetches the replica from the peers, once. After that it assumes a bad disk.
type rootRepairs struct {
	replicas.Repairs
	setAside bool
}

// repair prepares the data directory for the next incarnation, or returns the error with which the node
// must stop instead.
func (r *rootRepairs) repair(data string, f *rootFailure, log *slog.Logger) error {
	if f.detached { // no sign of a bad disk, or of an earlier repair that has failed
		*r = rootRepairs{}
	}
	files := replicas.FilesAt(data)
	err := r.Repair(files, f.Failure, log)
	if err == nil || !f.detached && !errors.Is(err, errs.Corrupt) || f.Sole || r.setAside {
		return err
	}
	log.Error("the replica is damaged; rebuilding it from the other nodes", "err", f.Cause)
	r.setAside = true
	r.Tolerated = nil
	if failed := files.Discard(); failed != nil {
		return hint.Add(errs.New(errs.Corrupt, "%v; %v", f.Cause, failed), "%s", hint.Of(failed))
	}
	return nil
}

// groupError ends a node for a failure in a group other than the root. Either that group has been rolled back, or
// the node has no peers. No other replica can then serve the group's files, so the mount would block for ever.
type groupError struct{ error }

func (e *groupError) Unwrap() error { return e.error }
