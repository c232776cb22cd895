package volumes

import (
	"cmp"
	"context"
	"errors"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// snapshotPrefix begins the names of the snapshots of a Store, as it does those that Kubernetes chooses.
const snapshotPrefix = "snapshot-"

// A Snapshot describes a snapshot of a volume, which may have been deleted since.
type Snapshot struct {
	Volume string
	Name   string // in the volume's @snapshots
	Time   time.Time
	Size   int64 // the capacity of the volume, in bytes, which suffices for a copy

	dir string // the volume's root
}

// SnapshotNameFor returns the name in @snapshots of the snapshot with any name.
func SnapshotNameFor(name string) string {
	if IsID(name) && strings.HasPrefix(name, snapshotPrefix) {
		return name
	}
	return hashed(snapshotPrefix, name)
}

// snapshots returns the protected snapshots of the volumes at or below dir whose names have a prefix, without sizes.
func (s *Store) snapshots(ctx context.Context, dir, prefix string) (all []Snapshot, _ error) {
	found, err := history.Snapshots(ctx, s.target(dir), history.SnapshotOptions{Below: true, Protected: true})
	for _, f := range found {
		of, _ := filepath.Rel(s.mount.Dir, f.Dir)
		names := strings.Split(of, "/")
		isVolume := len(names) == 3 && (names[0] == liveDir || names[0] == deletedDir) && names[2] == dataName
		if isVolume && strings.HasPrefix(f.Name, prefix) {
			all = append(all, Snapshot{Volume: names[1], Name: f.Name, Time: f.Time, dir: of})
		}
	}
	return all, err
}

// Snapshots lists the snapshots of all volumes.
func (s *Store) Snapshots(ctx context.Context) ([]Snapshot, error) {
	all, err := s.snapshots(ctx, ".", snapshotPrefix)
	if err != nil {
		return nil, err
	}
	limits, err := s.limits(ctx, s.target("."))
	for i := range all {
		all[i].Size = limits[path.Dir(all[i].dir)]
	}
	return all, err
}

// Snapshot returns one snapshot. It fails with errs.NotFound if there is none.
func (s *Store) Snapshot(ctx context.Context, volume, name string) (Snapshot, error) {
	all, err := s.snapshots(ctx, ".", snapshotPrefix)
	i := slices.IndexFunc(all, func(o Snapshot) bool { return o.Volume == volume && o.Name == name })
	if err != nil || i < 0 {
		return Snapshot{}, cmp.Or(err, hint.Add(errs.New(errs.NotFound, "volume %q has no snapshot %q", volume, name),
			"choose a VolumeSnapshot that exists"))
	}
	found, dir := all[i], path.Dir(all[i].dir)
	limits, err := s.limits(ctx, s.target(dir))
	found.Size = limits[dir]
	return found, err
}

// TakeSnapshot returns a volume's snapshot with a name from SnapshotNameFor, after taking it if necessary. It fails
// with errs.NotFound if there is no such volume, and with errs.Exists if another has a snapshot of that name.
func (s *Store) TakeSnapshot(ctx context.Context, volume, name string) (Snapshot, error) {
	all, err := s.snapshots(ctx, ".", snapshotPrefix)
	switch i := slices.IndexFunc(all, func(o Snapshot) bool { return o.Name == name }); {
	case err != nil:
	case i >= 0 && all[i].Volume != volume:
		err = hint.Add(errs.New(errs.Exists, "volume %s has a snapshot called %s", all[i].Volume, name),
			"choose another name")
	case i < 0:
		if err = s.require(volume); err == nil {
			_, err = history.CreateSnapshot(s.target(DataPath(volume)), name)
		}
	}
	if err != nil {
		return Snapshot{}, err
	}
	return s.Snapshot(ctx, volume, name)
}

// DeleteSnapshot deletes a snapshot, if it exists. With the last one goes what is left of a deleted volume. volume
// must satisfy IsID.
func (s *Store) DeleteSnapshot(ctx context.Context, volume, name string, revoke Revoker) error {
	snapshot, err := s.Snapshot(ctx, volume, name)
	if err == nil {
		err = history.DeleteSnapshot(s.target(snapshot.dir), name)
	} else if errors.Is(err, errs.NotFound) {
		err = nil
	}
	if err != nil {
		return err
	}
	return s.Tidy(ctx, volume, revoke)
}
