package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"dfs/internal/host/smallfile"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/nvm"
	"dfs/shards/transfer"
	"dfs/versionlog"
)

// A state transfer is received into a staging directory, and replaces the log and the index once it
// is complete.
const (
	receivingName = "coming" // transfer in progress
	receivedName  = "come"   // transfer complete, not yet installed
)

// BeginTransfer creates an empty staging directory for a state transfer.
func (d *Dir) BeginTransfer() (transfer.Target, error) {
	var c transfer.Target
	staging := Dir{Path: filepath.Join(d.Path, receivingName)}
	if err := os.RemoveAll(staging.Path); err != nil {
		return c, errs.Wrap(errs.IO, err, "create the state transfer directory")
	}
	if err := os.Mkdir(staging.Path, 0o700); err != nil {
		return c, errs.Wrap(errs.IO, err, "create the state transfer directory")
	}
	dir, err := nvm.OpenOS(staging.Segments())
	if err != nil {
		return c, err
	}
	c.Log = versionlog.NewImport(transferDir{dir, d.Path})
	c.Discard = func() { _ = os.RemoveAll(staging.Path) } // the next attempt or start tries again
	c.Index, err = index.OpenPebble(staging.Index(), index.PebbleConfig{})
	return c, err
}

// transferDir receives the log of another node. It rejects a segment that would use the space
// reserved for the index.
type transferDir struct {
	nvm.Dir
	data string
}

// Create creates a file, or fails with errs.NoSpace.
func (d transferDir) Create(name string, size int64) (nvm.File, error) {
	if err := NeedFree(d.data, size+IndexReserve); err != nil {
		return nil, err
	}
	return d.Dir.Create(name, size)
}

// InstallTransfer replaces the log and the index with a completely received state transfer.
func InstallTransfer(data string) error {
	err := os.Rename(filepath.Join(data, receivingName), filepath.Join(data, receivedName))
	if err == nil {
		err = smallfile.SyncDir(data)
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "install the state transfer")
	}
	return resumeInstall(data)
}

// resumeInstall completes InstallTransfer, if one was started. It is safe to repeat after a crash
// at any point.
func resumeInstall(data string) error {
	received := Dir{Path: filepath.Join(data, receivedName)}
	here := Dir{Path: data}
	if _, err := os.Stat(received.Path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	err := here.markLogLost()
	for _, move := range [][2]string{{received.Segments(), here.Segments()}, {received.Index(), here.Index()}} {
		if _, missing := os.Stat(move[0]); err != nil || missing != nil {
			continue // already moved, or an earlier step failed
		}
		if err = os.RemoveAll(move[1]); err == nil {
			err = os.Rename(move[0], move[1])
		}
	}
	if err == nil {
		err = smallfile.SyncDir(data)
	}
	if err == nil {
		err = os.RemoveAll(received.Path)
	}
	if err != nil {
		return hint.Add(errs.Wrap(errs.IO, err, "install the state transfer"),
			"restart this node to resume the installation")
	}
	return nil
}
