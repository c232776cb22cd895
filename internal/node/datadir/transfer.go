package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"dfs/internal/host/smallfile"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/shards/transfer"
)

// A state transfer is received into a staging directory, and replaces the log and the index once it
// is complete.
const (
	receivingName = "coming" // transfer in progress, or interrupted
	receivedName  = "come"   // transfer complete, not yet installed
)

// sourceName is a file in the staging directory with the ID of the node that sends the transfer. It only
// says which node to ask first, so it is neither synced nor checked.
const sourceName = "source"

// Staging returns the staging directory for state transfers.
func (d *Dir) Staging() transfer.Staging {
	return staging{&Dir{Path: filepath.Join(d.Path, receivingName)}, d.Path}
}

type staging struct {
	dir  *Dir
	data string // the replica's directory
}

// Open implements transfer.Staging.
func (s staging) Open(source ids.NodeID) (nvm.Dir, index.KV, error) {
	err := os.Mkdir(s.dir.Path, 0o700)
	if err == nil || errors.Is(err, fs.ErrExist) {
		err = os.RemoveAll(s.dir.Index())
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(s.dir.Path, sourceName), fmt.Append(nil, uint32(source)), 0o600)
	}
	if err != nil {
		return nil, nil, errs.Wrap(errs.IO, err, "create the state transfer directory")
	}
	log, err := nvm.OpenOS(s.dir.Segments())
	if err != nil {
		return nil, nil, err
	}
	kv, err := index.OpenPebble(s.dir.Index(), index.PebbleConfig{})
	if err != nil {
		return nil, nil, err
	}
	return transferDir{log, s.data}, kv, nil
}

// Suspend implements transfer.Staging.
func (s staging) Suspend() (source ids.NodeID, bytes int64) {
	files, _ := os.ReadDir(s.dir.Segments())
	for _, f := range files {
		if info, err := f.Info(); err == nil {
			bytes += info.Size()
		}
	}
	if bytes == 0 {
		s.Discard()
		return 0, 0
	}
	_ = os.RemoveAll(s.dir.Index()) // Open tries again
	text, _ := os.ReadFile(filepath.Join(s.dir.Path, sourceName))
	id, _ := strconv.ParseUint(string(text), 10, 32)
	return ids.NodeID(id), bytes
}

// Discard implements transfer.Staging. After a failure, the next start finds the rest.
func (s staging) Discard() { _ = os.RemoveAll(s.dir.Path) }

// makeRoomForStart removes an incomplete state transfer if the replica may need the space to start.
func (d *Dir) makeRoomForStart(needed int64) error {
	if NeedFree(d.Path, needed) == nil {
		return nil
	}
	if err := os.RemoveAll(filepath.Join(d.Path, receivingName)); err != nil {
		return errs.Wrap(errs.IO, err, "remove an incomplete state transfer")
	}
	return nil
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
