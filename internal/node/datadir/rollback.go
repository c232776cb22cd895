package datadir

import (
	"path/filepath"

	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

// A disk that is restored from a snapshot has replicas that look intact, but lack changes which they have
// acknowledged. Such a replica would take over its group, and make the others drop those changes. So the
// data directory notes how far each replica on another disk has come, and a replica that is behind that is
// marked as rolled back.
//
// It then has no view state and counts as having lost its log, so it can only join current replicas. If the
// operator deletes the marker of the lost log, it can also continue its group, but only once no replica
// with a longer log is left. It then reconciles itself with the other groups; see GroupDir.SetRewind.

// rolledBackName is a file that exists from the discovery of a rollback until the replica is in a view again.
const rolledBackName = "rolled-back"

// NoteDurable records that the log of a replica on a further disk is durable up to a version. It must be
// called with 0 before the log is truncated.
func (s *Disks) NoteDurable(dir *GroupDir, v ids.Version) error {
	return s.update(func(t *diskTable) error {
		if at := t.Replicas[dir.Group]; at != 0 && s.disk(at) == dir.Disk { // or it has been replaced meanwhile
			t.Durable[dir.Group] = v
		}
		return nil
	})
}

// IsRolledBack reports whether a replica whose log ends at last needs MarkRolledBack.
func (s *Disks) IsRolledBack(dir *GroupDir, last ids.Version) bool {
	return last < s.table.Load().Durable[dir.Group] && !dir.HasLostLog() && !exists(dir.Path, rolledBackName)
}

// MarkRolledBack marks a replica that is not open.
func (g *GroupDir) MarkRolledBack() error {
	if err := g.DistrustLog(); err != nil { // first, because the other marker alone means the operator's consent
		return err
	}
	if err := createViewFile(g.Path); err != nil {
		return err
	}
	return smallfile.Replace(filepath.Join(g.Path, rolledBackName), []byte("This replica is an old copy.\n"))
}

// rolledBackError is LogLostError for a replica that has been marked as rolled back.
func (d *Dir) rolledBackError() error {
	return hint.Add(errs.New(errs.Corrupt, "%s is an old copy: it lacks changes that were durable", d.Path),
		"start a node with a current replica, or put the current disk back; "+
			"or, to continue without the later changes, stop this node and run: rm %s",
		hint.Quote(filepath.Join(d.Path, lostName)))
}
