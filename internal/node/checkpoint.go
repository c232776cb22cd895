package node

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/index"

	"golang.org/x/sys/unix"
)

// When the index is gone it is made again from the log. From where the log has not everything any more (shards.Config.CatchUp) that
// takes a copy of the index of some time after. It lies in a directory whose name is the version up to which it may have operations,
// and takes little room: most of its files are those of the index.
const (
	checkpointsName = "checkpoints"
	nextCheckpoint  = "next" // not to be used, or not any more
)

func checkpointsOf(data string) string { return filepath.Join(data, checkpointsName) }

// checkpoint copies the index, for shards.Config.
func (n *instance) checkpoint() (keep func(upTo ids.Version) error, err error) {
	if needFree(n.data.Path, indexRoom) != nil {
		return nil, nil // an index that has no room is no use any more
	}
	dir := checkpointsOf(n.data.Path)
	next := filepath.Join(dir, nextCheckpoint)
	if err := os.RemoveAll(next); err != nil {
		return nil, errs.Wrap(errs.IO, err, "remove a copy of the index")
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, errs.Wrap(errs.IO, err, "make room for a copy of the index")
	}
	if err := n.kv.Checkpoint(next); err != nil {
		return nil, err
	}
	return func(upTo ids.Version) error { return keepCheckpoint(n.data.Path, upTo) }, nil
}

// keepCheckpoint has the next copy of the index take the place of the last one.
func keepCheckpoint(data string, upTo ids.Version) error {
	dir, place := checkpointsOf(data), checkpointPath(data, upTo)
	next := filepath.Join(dir, nextCheckpoint)
	err := os.Rename(next, place)
	if errors.Is(err, fs.ErrExist) { // that one was made while the last of that happened, perhaps, and lacks it
		err = unix.Renameat2(unix.AT_FDCWD, next, unix.AT_FDCWD, place, unix.RENAME_EXCHANGE)
	}
	if err == nil {
		err = errors.Join(syncDir(dir), syncDir(data))
	}
	old, failed := checkpoints(data)
	for _, v := range old {
		if err == nil && v != upTo {
			err = os.RemoveAll(checkpointPath(data, v))
		}
	}
	if err == nil {
		err = errors.Join(failed, os.RemoveAll(next))
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "keep a copy of the index")
	}
	return nil
}

func checkpointPath(data string, upTo ids.Version) string {
	return filepath.Join(checkpointsOf(data), strconv.FormatUint(uint64(upTo), 10))
}

// checkpoints returns the versions of the copies of the index, the last one first. There is more than one only after a crash.
func checkpoints(data string) ([]ids.Version, error) {
	entries, err := os.ReadDir(checkpointsOf(data))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var all []ids.Version
	for _, e := range entries {
		if v, err := strconv.ParseUint(e.Name(), 10, 64); err == nil {
			all = append(all, ids.Version(v))
		}
	}
	slices.Sort(all)
	slices.Reverse(all)
	return all, nil
}

// dropCheckpoints removes the copies of the index that have something after a version.
func dropCheckpoints(data string, after ids.Version) error {
	all, err := checkpoints(data)
	for _, v := range all {
		if err == nil && v > after {
			err = os.RemoveAll(checkpointPath(data, v))
		}
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "remove a copy of the index")
	}
	return nil
}

// restoreIndex makes the index from its last copy if it is gone, or an empty one. What it lacks the log has.
func restoreIndex(data string) error {
	place := (&DataDir{Path: data}).Index()
	if _, err := os.Stat(place); err == nil {
		return nil
	}
	err := copyCheckpoint(data, place+".tmp")
	if unfit(err) {
		if err := dropCheckpoints(data, 0); err != nil {
			return err
		}
		err = copyCheckpoint(data, place+".tmp")
	}
	if err == nil {
		err = os.Rename(place+".tmp", place)
	}
	if err == nil {
		err = syncDir(data)
	}
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "make the index")
	}
	return nil
}

// unfit says of an error of opening an index whether that is damaged: what is there fails verification, or files are missing or cut. Otherwise
// the system did not do what it was asked for.
func unfit(err error) bool {
	var failed unix.Errno
	kind := errs.KindOf(err)
	return kind == errs.Corrupt || kind == errs.IO && (!errors.As(err, &failed) || failed == unix.ENOENT)
}

// copyCheckpoint makes a directory with the last copy of the index, or with nothing if there is none.
func copyCheckpoint(data, dir string) error {
	all, err := checkpoints(data)
	if err == nil {
		err = os.RemoveAll(dir)
	}
	if err != nil || len(all) == 0 {
		return errors.Join(err, os.MkdirAll(dir, 0o700))
	}
	kv, err := index.OpenPebble(checkpointPath(data, all[0]), index.PebbleConfig{})
	if err != nil {
		return err
	}
	return errors.Join(kv.Checkpoint(dir), kv.Close(), os.Chmod(dir, 0o700))
}
