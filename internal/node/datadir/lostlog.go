package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/ids"
)

// DetectLostLog reports whether a node that has been in a view has lost its log, for example
// because the operator removed a corrupt one. It persists that fact: until the node is in a view
// again, however often it restarts, it must not be assumed to have everything that it acknowledged.
func (d *Dir) DetectLostLog() (bool, error) {
	if d.HasLostLog() {
		return true, nil
	}
	gone, err := d.logMissing()
	if err != nil || !gone {
		return false, err
	}
	return true, d.markLogLost()
}

// HasLostLog reports whether the log was lost or replaced, and the replica has not been in a view
// since.
func (d *Dir) HasLostLog() bool {
	_, err := os.Stat(filepath.Join(d.Path, lostName))
	return err == nil
}

// logMissing reports whether a node that has been in a view has no log. It must be called before
// the log is opened, which creates one.
func (d *Dir) logMissing() (bool, error) {
	segments, err := os.ReadDir(d.Segments())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, errs.Wrap(errs.IO, err, "list the log segments")
	}
	if len(segments) > 0 {
		return false, nil
	}
	v, _, err := d.loadView()
	return err == nil && v.View.ID > 0, err
}

// markLogLost durably records that the log was lost or replaced. It drops the checkpoints, which
// refer to the old log.
func (d *Dir) markLogLost() error {
	if err := dropCheckpoints(d.Path, 0); err != nil {
		return err
	}
	return d.writeLostMarker()
}

func (d *Dir) writeLostMarker() error {
	return ReplaceFile(filepath.Join(d.Path, lostName),
		[]byte("The log of this node is gone or incomplete. It will be fetched from its peers.\n"))
}

// ClearLostMarker undoes markLogLost once the node is in a view again.
func (d *Dir) ClearLostMarker() error {
	if err := os.Remove(filepath.Join(d.Path, lostName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return errs.Wrap(errs.IO, err, "remove the lost-log marker")
	}
	return nil
}

// LogLostError is the error for a node whose log is missing.
func LogLostError(node ids.NodeID) error {
	err := errs.New(errs.Corrupt, "node %d has lost its log: is its disk mounted?", node)
	return hint.Add(err, "start it to fetch everything from its peers; if there are none, restore it from a backup")
}
