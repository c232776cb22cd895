package volumes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/retention"
)

// clonePrefix, followed by the ID of a new volume, names the snapshot that keeps its source still while it is
// copied. A source that keeps little history could otherwise lose the moment.
const clonePrefix = "clone-"

// ErrPurged is the refusal of a copy that would lack files. See Source.SkipPurged.
var ErrPurged = errors.New("dfs purge has erased files of the source, so a copy would be incomplete")

// Create makes a volume that does not exist. A copy shares the stored data of its source.
//
// It fails with errs.NotFound if the source does not exist, errs.Invalid if its time is malformed or not retained,
// errs.Range if its files do not fit, errs.TooLarge if they are too many, ErrPurged if some are purged, errs.Exists
// if a deleted volume still has the ID, and errs.OverQuota if a quota around the volumes is full. It then leaves nothing
// behind.
func (s *Store) Create(ctx context.Context, id string, spec Spec) error {
	if err := s.Abandon(ctx, id); err != nil {
		return err
	}
	if ok, err := s.exists(deletedDir, id); ok || err != nil {
		return cmp.Or(err, hint.Add(errs.New(errs.Exists, "a deleted volume still has the ID %s", id),
			"choose another name: its snapshots still use that one"))
	}
	if err := s.build(ctx, id, spec); err != nil {
		return cmp.Or(s.Abandon(ctx, id), err) // the caller does not try again after some errors
	}
	if err := s.root.MkdirAll(liveDir, 0o700); err != nil {
		return err
	}
	err := s.root.Rename(path.Join(creatingDir, id), path.Join(liveDir, id))
	if errors.Is(err, unix.EDQUOT) { // an administrator has set a quota on liveDir
		return cmp.Or(s.Abandon(ctx, id), hint.Add(
			errs.New(errs.OverQuota, "the quota of all volumes has no room for the files of %s", id), "see dfs quota"))
	}
	return err
}

// build makes creating/ID. The limits come before the files, so that those are charged to them from the start.
func (s *Store) build(ctx context.Context, id string, spec Spec) error {
	t := s.target(creatingDir, id)
	if err := s.root.MkdirAll(t.Path, 0o700); err != nil {
		return err
	}
	if err := s.writeSpec(t.Path, spec); err != nil {
		return err
	}
	limits := mountcall.SetQuotaRequest{Bytes: new(uint64(spec.Size)), History: new(uint64(spec.Budget))}
	if _, err := history.SetQuota(ctx, t, limits); err != nil {
		return err
	}
	if spec.Keep != retention.Forever {
		if _, err := history.SetKeep(ctx, t, history.KeepChange{Keep: spec.Keep}); err != nil {
			return err
		}
	}
	data := path.Join(t.Path, dataName)
	if spec.Source.Volume != "" {
		err := s.clone(ctx, spec.Source, id, data)
		if !errors.Is(err, errs.Range) {
			return err
		}
		if size, sizeErr := s.SizeOf(ctx, spec.Source); sizeErr != nil || size > spec.Size {
			return cmp.Or(sizeErr, err)
		}
		return s.cloneOverfull(ctx, spec, id, data)
	}
	if err := s.root.Mkdir(data, 0o777); err != nil {
		return err
	}
	return s.root.Chmod(data, 0o777) // as an emptyDir, so that a pod can write whatever its user
}

func (s *Store) writeSpec(name string, spec Spec) error {
	dir, err := s.root.Open(name)
	if err != nil {
		return err
	}
	defer dir.Close()
	text, _ := json.Marshal(spec) // it has only strings and numbers
	if err := unix.Fsetxattr(int(dir.Fd()), specXattr, text, 0); err != nil {
		return errs.Wrap(errs.IO, err, "describe the volume")
	}
	return nil
}

// SizeOf returns the capacity of the volume of a source, in bytes. It fails with errs.NotFound.
func (s *Store) SizeOf(ctx context.Context, src Source) (int64, error) {
	if src.Snapshot != "" {
		snapshot, err := s.Snapshot(ctx, src.Volume, src.Snapshot)
		return snapshot.Size, err
	}
	v, err := s.Get(ctx, src.Volume)
	return v.Capacity, err
}

// clone copies a source to the path data, for the volume id.
func (s *Store) clone(ctx context.Context, src Source, id, data string) error {
	to := destination{data, src.SkipPurged}
	if src.Snapshot != "" {
		snapshot, err := s.Snapshot(ctx, src.Volume, src.Snapshot)
		if err != nil {
			return err
		}
		return s.copySnapshot(ctx, snapshot.dir, src.Snapshot, to)
	}
	if err := s.require(src.Volume); err != nil {
		return err
	}
	from := s.target(DataPath(src.Volume))
	if src.At != "" {
		err := s.copy(ctx, from, src.At, to)
		switch errs.KindOf(err) {
		case errs.Invalid, errs.Future, errs.BeforeBeginning, errs.Stale, errs.NotFound:
			err = errs.New(errs.Invalid, "volume %s cannot be cloned as of %s: %s", src.Volume, src.At, hint.Text(err))
			return hint.Add(err, "create the claim again with a time at which the source existed and that its retention covers")
		}
		return err
	}
	if _, err := history.CreateSnapshot(from, clonePrefix+id); errors.Is(err, errs.TooManyLinks) ||
		errors.Is(err, errs.OverQuota) {
		return s.copy(ctx, from, "", to) // it fails if the moment is lost
	} else if err != nil {
		return err
	}
	if err := s.copySnapshot(ctx, from.Path, clonePrefix+id, to); err != nil {
		return err
	}
	return s.dropCloneSnapshots(ctx, id)
}

// cloneOverfull is clone for a source whose files exceed its own size, as they can after writes on several machines.
// A volume of that size must still get them all.
func (s *Store) cloneOverfull(ctx context.Context, spec Spec, id, data string) error {
	resize := func(size uint64) error {
		_, err := history.SetQuota(ctx, s.target(creatingDir, id), mountcall.SetQuotaRequest{Bytes: &size})
		return err
	}
	if err := errors.Join(s.dropCloneSnapshots(ctx, id), resize(2*uint64(spec.Size)+1<<30)); err != nil {
		return err
	}
	if err := s.clone(ctx, spec.Source, id, data); err != nil {
		return err
	}
	return resize(uint64(spec.Size))
}

// A destination is the new path of a copy, and what that may lack.
type destination struct {
	path       string
	skipPurged bool
}

// copySnapshot copies a snapshot of the directory dir, which may have had another path then.
func (s *Store) copySnapshot(ctx context.Context, dir, name string, to destination) error {
	from, err := mountcall.Resolve(filepath.Join(s.mount.Dir, dir, snapshotsName, name))
	if err != nil {
		return errs.New(errs.Unavailable, "find snapshot %s: %v", name, err)
	}
	return s.copy(ctx, from, from.Time, to)
}

// copy restores a directory as of a time.
func (s *Store) copy(ctx context.Context, from mountcall.Target, at string, to destination) error {
	moment, err := mountcall.ResolveTime(ctx, from, at)
	if err != nil {
		return err
	}
	result, err := history.Restore(ctx, from, history.RestoreOptions{At: moment, To: to.path})
	if next, _, ok := strings.Cut(hint.Of(err), "; --"); ok { // a claim cannot pass the flags of dfs restore
		err = hint.Add(err, "%s", next)
	}
	switch {
	case errors.Is(err, errs.OverQuota):
		return hint.Add(errs.New(errs.Range, "the files of the source do not fit: %v", err), "create a larger claim")
	case errors.Is(err, errs.TooLarge):
		return hint.Add(errs.New(errs.TooLarge, "the source has too many files, or their paths are too long"),
			"copy it with cp -a in a pod that has both claims")
	case err == nil && result.Purged > 0 && !to.skipPurged:
		return ErrPurged
	case err == nil && len(result.Expired) > 0: // a restore skips what the rule of a subdirectory has discarded
		return errs.New(errs.Stale, "a retention rule in it has discarded %s", result.Expired[0])
	}
	return err
}

// dropCloneSnapshots deletes the snapshot that was taken for the volume id, wherever its source is now.
func (s *Store) dropCloneSnapshots(ctx context.Context, id string) error {
	all, err := s.snapshots(ctx, ".", clonePrefix)
	for _, snapshot := range all {
		if snapshot.Name == clonePrefix+id && err == nil {
			err = history.DeleteSnapshot(s.target(snapshot.dir), snapshot.Name)
		}
	}
	return err
}

// Abandon removes what an unfinished Create has left, if anything.
func (s *Store) Abandon(ctx context.Context, id string) error {
	if ok, err := s.exists(creatingDir, id); !ok {
		return err
	}
	if err := s.dropCloneSnapshots(ctx, id); err != nil {
		return err
	}
	return s.remove(path.Join(creatingDir, id), nil)
}
