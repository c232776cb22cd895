package datadir

import (
	"errors"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/nvm"
	"dfs/shards"
	"dfs/versionlog"
)

// A lost index is rebuilt by replaying the log. Once compaction has dropped old records
// (shards.Config.CatchUp), replay must start from a later checkpoint of the index. A checkpoint is
// a directory named after the highest version that it may contain. It takes little space, because
// most of its files are hard links into the index.
const (
	checkpointsName = "checkpoints"
	nextCheckpoint  = "next" // incomplete or superseded; never restored
)

func checkpointDir(data string) string { return filepath.Join(data, checkpointsName) }

// WriteCheckpoint writes an index checkpoint and returns the function that commits it, or nil if
// the disk is too full. It implements shards.Config.Checkpoint.
func WriteCheckpoint(data string, kv *index.Pebble) (commit func(upTo ids.Version) error, err error) {
	if NeedFree(data, IndexHeadroom) != nil {
		return nil, nil // running out of space during the flush would break the index
	}
	dir := checkpointDir(data)
	next := filepath.Join(dir, nextCheckpoint)
	if err := os.RemoveAll(next); err != nil {
		return nil, errs.Wrap(errs.IO, err, "remove an index checkpoint")
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, errs.Wrap(errs.IO, err, "create the checkpoint directory")
	}
	if err := kv.Checkpoint(next); err != nil {
		return nil, err
	}
	return func(upTo ids.Version) error { return commitCheckpoint(data, upTo) }, nil
}

// checkpointMu keeps a checkpoint from being replaced while it is verified.
var checkpointMu sync.Mutex

// commitCheckpoint atomically replaces the current checkpoint with the newly written one.
func commitCheckpoint(data string, upTo ids.Version) error {
	checkpointMu.Lock()
	defer checkpointMu.Unlock()
	dir, target := checkpointDir(data), checkpointPath(data, upTo)
	next := filepath.Join(dir, nextCheckpoint)
	err := os.Rename(next, target)
	if errors.Is(err, fs.ErrExist) { // the old one may predate the last operations up to upTo
		err = unix.Renameat2(unix.AT_FDCWD, next, unix.AT_FDCWD, target, unix.RENAME_EXCHANGE)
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
		return errs.Wrap(errs.IO, err, "commit an index checkpoint")
	}
	return nil
}

func checkpointPath(data string, upTo ids.Version) string {
	return filepath.Join(checkpointDir(data), strconv.FormatUint(uint64(upTo), 10))
}

// checkpoints returns the versions of the checkpoints, newest first. Only a crash leaves more than
// one.
func checkpoints(data string) ([]ids.Version, error) {
	entries, err := os.ReadDir(checkpointDir(data))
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

// dropCheckpoints removes the checkpoints that may contain operations after the given version.
func dropCheckpoints(data string, after ids.Version) error {
	all, err := checkpoints(data)
	for _, v := range all {
		if err == nil && v > after {
			err = os.RemoveAll(checkpointPath(data, v))
		}
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "remove an index checkpoint")
	}
	return nil
}

// RestoreIndex recreates a missing index from the newest checkpoint, or empty if there is no usable
// one. Log replay supplies the rest.
func RestoreIndex(data string) error {
	target := (&Dir{Path: data}).Index()
	if _, err := os.Stat(target); err == nil {
		return nil
	}
	err := copyCheckpoint(data, target+".tmp")
	if IsIndexCorrupt(err) {
		if err := dropCheckpoints(data, 0); err != nil {
			return err
		}
		err = copyCheckpoint(data, target+".tmp")
	}
	if err == nil {
		err = os.Rename(target+".tmp", target)
	}
	if err == nil {
		err = syncDir(data)
	}
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "restore the index")
	}
	return nil
}

// IsIndexCorrupt reports whether an error from opening an index means corruption (a failed
// checksum, a missing or truncated file) rather than a failed system call.
func IsIndexCorrupt(err error) bool {
	var failed unix.Errno
	kind := errs.KindOf(err)
	return kind == errs.Corrupt || kind == errs.IO && (!errors.As(err, &failed) || failed == unix.ENOENT)
}

// copyCheckpoint creates dir as a copy of the newest checkpoint, or empty if there is none.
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
	// Most tables are shared with the index, and with them the damage that it may have had.
	if _, _, err := kv.Verify(0, math.MaxInt64); err != nil {
		return errors.Join(err, kv.Close())
	}
	return errors.Join(kv.Checkpoint(dir), kv.Close(), os.Chmod(dir, 0o700))
}

// VerifyCheckpoint is index.Pebble.Verify for the newest checkpoint of a replica, which may be
// running. It removes a checkpoint that is damaged, and then sets dropped.
func VerifyCheckpoint(data string, from uint64, budget int64) (next uint64, done, dropped bool, err error) {
	checkpointMu.Lock()
	defer checkpointMu.Unlock()
	all, err := checkpoints(data)
	if err != nil || len(all) == 0 {
		return 0, true, false, err
	}
	kv, err := index.OpenPebble(checkpointPath(data, all[0]), index.PebbleConfig{ReadOnly: true})
	if err == nil {
		next, done, err = kv.Verify(from, budget)
		err = errors.Join(err, kv.Close())
	}
	if IsIndexCorrupt(err) {
		return 0, true, true, dropCheckpoints(data, 0)
	}
	return next, done, false, err
}

// RemoveIndex removes the index, and the checkpoints that may contain operations after the given
// version.
func RemoveIndex(data string, after ids.Version) error {
	if err := os.RemoveAll((&Dir{Path: data}).Index()); err != nil {
		return errs.Wrap(errs.IO, err, "remove the index")
	}
	return dropCheckpoints(data, after)
}

// TruncateLog drops a log suffix that the cluster discarded when it recovered without this node.
// The index may reflect that suffix, so it is removed first and rebuilt later.
func TruncateLog(data string, cut *shards.TruncateError) error {
	if cut.Diverged {
		if err := (&Dir{Path: data}).writeLostMarker(); err != nil {
			return err
		}
	}
	if err := RemoveIndex(data, cut.After); err != nil {
		return err
	}
	dir, err := nvm.OpenOS((&Dir{Path: data}).Segments())
	if err != nil {
		return err
	}
	return versionlog.TruncateAfter(versionlog.Config{Dir: dir}, cut.After)
}
