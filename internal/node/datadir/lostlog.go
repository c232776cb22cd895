package datadir

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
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
	if err := moveAside(d.Path, checkpointsName); err != nil { // the log may be on a disk that is not mounted
		return true, err
	}
	return true, d.writeLostMarker()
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
	if found, err := d.hasSegments(); found || err != nil {
		return false, err
	}
	// Other groups prove that the root group has had a view, even if its view state is lost too.
	groups, err := Groups(d.Path)
	if err != nil {
		return false, err
	}
	if len(groups) > 0 {
		state, err := d.nodeFile().read()
		if err != nil || state.Reassembly == nil {
			return err == nil, err
		}
	}
	v, _, err := d.loadView()
	return err == nil && v.View.ID > 0, err
}

func (d *Dir) hasSegments() (bool, error) {
	segments, err := os.ReadDir(d.Segments())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, errs.Wrap(errs.IO, err, "list the log segments")
	}
	return len(segments) > 0, nil
}

// markLogLost durably records that the log was replaced. It drops the checkpoints, which
// refer to the old log.
func (d *Dir) markLogLost() error {
	if err := dropCheckpoints(d.Path, 0); err != nil {
		return err
	}
	return d.writeLostMarker()
}

func (d *Dir) writeLostMarker() error {
	return smallfile.Replace(filepath.Join(d.Path, lostName),
		[]byte("The log of this node is gone or incomplete. It will be fetched from its peers.\n"))
}

// DistrustLog records that the log on disk lacks records which the running replica has acknowledged.
func (d *Dir) DistrustLog() error {
	if d.HasLostLog() {
		return nil
	}
	return d.writeLostMarker()
}

// ClearLostMarker undoes markLogLost and MarkRolledBack once the node is in a view again.
func (d *Dir) ClearLostMarker() error {
	for _, name := range []string{rolledBackName, lostName} {
		if err := os.Remove(filepath.Join(d.Path, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return errs.Wrap(errs.IO, err, "remove the lost-log marker")
		}
	}
	return nil
}

// LogLostError is the error for a replica whose log is missing.
func (d *Dir) LogLostError(node ids.NodeID) error {
	if exists(d.Path, rolledBackName) {
		return d.rolledBackError()
	}
	aside := filepath.Join(d.Path, asideName)
	kept, _ := fs.Glob(os.DirFS(aside), "*/"+segmentsName)
	if len(kept) == 0 {
		err := errs.New(errs.Corrupt, "node %d has lost its log in %s: is its disk mounted?", node, d.Segments())
		remedy := "start it to fetch everything from its peers; if there are none, restore it from a backup"
		if exists(d.Path, groupsName) {
			remedy += ", but keep " + hint.Quote(filepath.Join(d.Path, groupsName)) + ", which holds the files"
		}
		return hint.Add(err, "%s", remedy)
	}
	largest := slices.MaxFunc(kept, func(a, b string) int {
		return cmp.Compare(sizeOfFiles(filepath.Join(aside, a)), sizeOfFiles(filepath.Join(aside, b)))
	})
	err := errs.New(errs.Corrupt, "node %d has set its damaged replica aside, and has not fetched another", node)
	return hint.Add(err, "start it with its peers; if they are gone for good, go back to the damaged replica: "+
		"cd %s && to=$(mktemp -dp %s) && for f in %s %s %s %s; do [ ! -e $f ] || mv $f $to; done && mv %s/* .",
		hint.Quote(d.Path), asideName, segmentsName, indexName, checkpointsName, lostName,
		filepath.Join(asideName, filepath.Dir(largest)))
}
