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

	"dfs/internal/host/smallfile"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/shards"
	"dfs/versionlog"
	"dfs/versionlog/record"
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
	if err := makeDirs(data, dir); err != nil {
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
	dir := checkpointDir(data)
	target := checkpointPath(data, upTo)
	next := filepath.Join(dir, nextCheckpoint)
	err := os.Rename(next, target)
	if errors.Is(err, fs.ErrExist) { // the old one may predate the last operations up to upTo
		err = unix.Renameat2(unix.AT_FDCWD, next, unix.AT_FDCWD, target, unix.RENAME_EXCHANGE)
	}
	if err == nil {
		err = errors.Join(smallfile.SyncDir(dir), smallfile.SyncDir(data))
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
// one. Log replay supplies the rest. A damaged checkpoint is set aside.
func RestoreIndex(data string) error {
	target := (&Dir{Path: data}).Index()
	if _, err := os.Stat(target); err == nil {
		return nil
	}
	err := copyCheckpoint(data, target+".tmp")
	if IsIndexCorrupt(err) {
		if err := moveAside(data, checkpointsName); err != nil {
			return err
		}
		err = copyCheckpoint(data, target+".tmp")
	}
	if err == nil {
		err = os.Rename(target+".tmp", target)
	}
	if err == nil {
		err = smallfile.SyncDir(data)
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
		return errors.Join(err, os.Mkdir(dir, 0o700))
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
// running. It removes a checkpoint that is damaged, and then sets dropped. The caller must have
// verified the index, which is the source of the next one.
func VerifyCheckpoint(data string, from uint64, budget int64) (next uint64, done, dropped bool, err error) {
	checkpointMu.Lock()
	defer checkpointMu.Unlock()
	all, err := checkpoints(data)
	if err != nil || len(all) == 0 {
		return 0, true, false, err
	}
	if next, done, err = verifyCheckpoint(data, all[0], from, budget); IsIndexCorrupt(err) {
		return 0, true, true, dropCheckpoints(data, 0)
	}
	return next, done, false, err
}

func verifyCheckpoint(data string, v ids.Version, from uint64, budget int64) (next uint64, done bool, err error) {
	kv, err := index.OpenPebble(checkpointPath(data, v), index.PebbleConfig{ReadOnly: true})
	if err != nil {
		return 0, false, err
	}
	next, done, err = kv.Verify(from, budget)
	return next, done, errors.Join(err, kv.Close())
}

// HasCheckpoint reports whether a replica has a checkpoint.
func HasCheckpoint(data string) bool {
	all, _ := checkpoints(data)
	return len(all) > 0
}

// AnyCheckpoint is the version up to which checkpoints are kept if all of them may be.
const AnyCheckpoint = ids.Version(math.MaxUint64)

// ErrIndexNeeded means that the index holds something that the rest of its replica does not.
var ErrIndexNeeded = errs.New(errs.Corrupt, "the log and the checkpoint cannot rebuild the index")

// CheckReplay fails with ErrIndexNeeded unless the log, with a checkpoint up to the given version if it
// needs one, can rebuild the index. It reads all that a replay would, and the replica may be running.
func CheckReplay(data string, log *versionlog.Log, upTo ids.Version) error {
	checkpointMu.Lock()
	defer checkpointMu.Unlock()
	all, err := checkpoints(data)
	from, horizon := log.CompactionHorizon()
	if err == nil && horizon > 0 {
		i := slices.IndexFunc(all, func(v ids.Version) bool { return v <= upTo })
		if i < 0 || all[i] < horizon {
			return ErrIndexNeeded
		}
		if _, _, err = verifyCheckpoint(data, all[i], 0, math.MaxInt64); IsIndexCorrupt(err) {
			return ErrIndexNeeded
		}
	}
	if err == nil {
		err = log.ScanMetadata(from, func(versionlog.LSN, record.Record) error { return nil })
	}
	if errors.Is(err, errs.Corrupt) {
		return ErrIndexNeeded
	}
	return err
}

// RemoveIndex removes the index of a stopped replica, and the checkpoints that may contain operations
// after the given version. It fails with ErrIndexNeeded, and changes nothing, unless the next start can
// rebuild the index from what is left.
func RemoveIndex(data string, after ids.Version) error {
	d := &Dir{Path: data}
	if gone, _ := d.logMissing(); gone { // opening the log would create an empty one
		return ErrIndexNeeded
	}
	dir, err := nvm.OpenOS(d.Segments())
	if err != nil {
		return err
	}
	log, err := versionlog.Open(versionlog.Config{Dir: dir})
	if errors.Is(err, errs.Corrupt) {
		return ErrIndexNeeded
	}
	if err == nil {
		err = errors.Join(CheckReplay(data, log, after), log.Close())
	}
	if err != nil {
		return err
	}
	if err := os.RemoveAll(d.Index()); err != nil {
		return errs.Wrap(errs.IO, err, "remove the index")
	}
	return dropCheckpoints(data, after)
}

// DiscardIndex is RemoveIndex for an index whose contents are wrong, and must not be used again. If that
// fails with ErrIndexNeeded, it sets the index and the checkpoints aside.
func DiscardIndex(data string, after ids.Version) error {
	if err := RemoveIndex(data, after); !errors.Is(err, ErrIndexNeeded) {
		return err
	}
	return moveAside(data, checkpointsName, indexName)
}

// TruncateLog drops a log suffix that the cluster discarded when it recovered without this node.
// The index may reflect that suffix, so it is removed first and rebuilt later.
func TruncateLog(data string, cut *shards.TruncateError) error {
	if cut.Diverged {
		if err := (&Dir{Path: data}).writeLostMarker(); err != nil {
			return err
		}
	}
	if err := DiscardIndex(data, cut.After); err != nil {
		return err
	}
	dir, err := nvm.OpenOS((&Dir{Path: data}).Segments())
	if err != nil {
		return err
	}
	return versionlog.TruncateAfter(versionlog.Config{Dir: dir}, cut.After)
}
