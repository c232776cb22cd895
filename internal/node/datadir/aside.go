package datadir

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"dfs/internal/host/config"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// asideName holds the files that a replica cannot use, and cannot replace without its peers. Each
// occasion has a directory.
const asideName = "aside"

// SetAside moves the log, the index and the checkpoints of a replica out of the way, so that the next
// start fetches everything from the peers. They stay on disk until DropAside, because they may hold
// the last good copy of something. SetAside fails with errs.NoSpace, and changes nothing, if the disk
// cannot hold the log twice.
func SetAside(replica string) error {
	d := &Dir{Path: replica}
	if size := sizeOfFiles(d.Segments()); NeedFree(replica, size+IndexReserve) != nil {
		err := errs.New(errs.NoSpace, "the disk has no space to rebuild %s beside its %v", replica, config.Size(size))
		return WithDiscardHint(err, replica)
	}
	return moveAside(replica, checkpointsName, indexName, segmentsName) // an index must not outlast its log
}

// moveAside moves those of the names that a replica has to a new directory in asideName, in order.
func moveAside(replica string, names ...string) error {
	names = slices.DeleteFunc(names, func(name string) bool { return !exists(replica, name) })
	if len(names) == 0 {
		return nil
	}
	aside := filepath.Join(replica, asideName)
	err := makeDirs(replica, aside)
	var target string
	if err == nil {
		target, err = os.MkdirTemp(aside, "")
	}
	for _, name := range names {
		if err == nil {
			err = os.Rename(filepath.Join(replica, name), filepath.Join(target, name))
		}
	}
	if err == nil {
		err = errors.Join(smallfile.SyncDir(target), smallfile.SyncDir(aside), smallfile.SyncDir(replica))
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "set the damaged replica aside")
	}
	return nil
}

// WithDiscardHint says how to rebuild a replica on a disk that has no space for a second copy.
func WithDiscardHint(err error, replica string) error {
	d := &Dir{Path: replica}
	return hint.Add(err, "free some space; or, if dfs scrub succeeds on another replica's node, "+
		"stop this node, move %s and %s to another disk, and start it", hint.Quote(d.Segments()), hint.Quote(d.Index()))
}

// sizeOfFiles returns the total size of the files in a directory, as far as it can be read.
func sizeOfFiles(dir string) (bytes int64) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			bytes += info.Size()
		}
	}
	return bytes
}

// DropAside removes what SetAside has kept, if verify finds the replica that replaces it complete
// and intact. It may take long, and logs the outcome.
func (d *Dir) DropAside(verify func() error, log *slog.Logger) {
	aside := filepath.Join(d.Path, asideName)
	if _, err := os.Stat(aside); errors.Is(err, fs.ErrNotExist) {
		return
	}
	err := verify()
	if err == nil {
		err = os.RemoveAll(aside)
	}
	if err != nil {
		log.Warn("keeping the files of the damaged replica; the next start checks again", "dir", aside, "reason", err)
	} else {
		log.Info("the replica was rebuilt and verified")
	}
}
