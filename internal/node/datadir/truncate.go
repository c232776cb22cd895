package datadir

import (
	"errors"

	"dfs/internal/api/control"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

// MarkForked precedes smallfile.Halt if the node's replica of the root group has diverged from those of its peers.
func (d *Dir) MarkForked() error {
	return d.nodeFile().update(func(s *nodeState) { s.Forked = true })
}

// Truncate lets a node that has halted give up what its cluster has forgotten. The node drops those changes when it
// starts again. Truncate changes nothing unless approve returns true. It fails with errs.Invalid if the node has
// not halted or is in the middle of Recover, and with errs.Busy if it runs.
func Truncate(data string, approve func() (bool, error)) (err error) {
	id, err := ReadIdentity(data)
	if err != nil {
		return WithDiskHint(err, data)
	}
	lock, err := control.TakeLock(data)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Release()) }()
	d := &Dir{Path: data}
	if err := d.checkNotRecovering(); err != nil { // this node's log may be the last one
		return err
	}
	if control.Halted(data) == nil {
		err := errs.New(errs.Invalid, "node %d has not stopped for a rollback, so it has nothing to give up", id.Node)
		return hint.Add(err, "start it; it stops by itself if its cluster lacks changes that it has")
	}
	if ok, err := approve(); !ok {
		return err
	}
	state, err := d.nodeFile().read()
	if err != nil {
		return err
	}
	if state.Forked {
		if err := leaveFork(data); err != nil {
			return err
		}
	}
	return d.forgetLandmarks()
}

// leaveFork makes all replicas of a node join their groups like new ones. Their views and epochs belong to a history
// that the cluster does not have, and may have higher numbers than the cluster's, which would then follow them.
// The replicas of files keep their logs, of which they drop only the part that differs.
func leaveFork(data string) error {
	t, err := readDiskTable(data)
	if err != nil {
		return err
	}
	for _, g := range t.groups() {
		if disk := t.entry(t.Replicas[g]); !exists(disk.root()) {
			err := errs.New(errs.Unavailable, "the disk with the replica of group %d is missing; nothing was changed", g)
			return hint.Add(err, "mount it at %s", hint.Quote(disk.Path))
		}
	}
	for _, g := range t.groups() {
		if err := retireCopy(t.path(g)); err != nil {
			return err
		}
	}
	if len(t.Durable) > 0 {
		t.Durable = map[ids.Group]ids.Version{}
		if err := t.save(data, nil); err != nil {
			return err
		}
	}
	if err := (&Dir{Path: data}).writeLostMarker(); err != nil {
		return err
	}
	if err := SetAside(data); err != nil {
		return err
	}
	return createViewFile(data)
}

// forgetLandmarks makes a stopped node accept any history that its cluster continues with.
func (d *Dir) forgetLandmarks() error {
	for _, name := range []string{smallfile.SeenName, smallfile.StoredName, control.HaltedName} {
		if err := d.remove(name); err != nil {
			return err
		}
	}
	return nil
}
