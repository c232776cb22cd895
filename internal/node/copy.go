package node

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/index"
	"dfs/nvm"
	"dfs/shards"
	"dfs/versionlog"
)

// The state of another node comes into a directory of its own, and takes the place of log and index when it is whole.
const (
	comingName = "coming" // as long as it is not
	comeName   = "come"   // until it is in its place
	asideName  = "aside"  // a log that no index can be made of, until there is another one
)

// newCopy makes an empty place for the state of another node.
func (d *DataDir) newCopy() (shards.Copy, error) {
	var c shards.Copy
	coming := DataDir{Path: filepath.Join(d.Path, comingName)}
	if err := os.RemoveAll(coming.Path); err != nil {
		return c, errs.Wrap(errs.IO, err, "make room for a copy of the state")
	}
	if err := os.Mkdir(coming.Path, 0o700); err != nil {
		return c, errs.Wrap(errs.IO, err, "make room for a copy of the state")
	}
	dir, err := nvm.OpenOS(coming.Segments())
	if err != nil {
		return c, err
	}
	c.Log = versionlog.NewImport(copyDir{dir, d.Path})
	c.Discard = func() { _ = os.RemoveAll(coming.Path) } // the next attempt or start tries again
	c.Index, err = index.OpenPebble(coming.Index(), index.PebbleConfig{})
	return c, err
}

// copyDir receives the log of another node. It refuses a segment that would leave the index no room.
type copyDir struct {
	nvm.Dir
	data string
}

// Create makes a file if there is room.
func (d copyDir) Create(name string, size int64) (nvm.File, error) {
	if err := needFree(d.data, size+indexReserve); err != nil {
		return nil, err
	}
	return d.Dir.Create(name, size)
}

// adoptCopy puts the state of another node, which is whole, in the place of this one's.
func adoptCopy(data string) error {
	err := os.Rename(filepath.Join(data, comingName), filepath.Join(data, comeName))
	if err == nil {
		err = syncDir(data)
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "take over the state of another node")
	}
	return finishCopy(data)
}

// finishCopy does the rest of adoptCopy, if that was begun. It may be done again after a crash at any point.
func finishCopy(data string) error {
	come, here := DataDir{Path: filepath.Join(data, comeName)}, DataDir{Path: data}
	if _, err := os.Stat(come.Path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	err := here.loseLog()
	for _, move := range [][2]string{{come.Segments(), here.Segments()}, {come.Index(), here.Index()}} {
		if _, missing := os.Stat(move[0]); err != nil || missing != nil {
			continue // it is in its place
		}
		if err = os.RemoveAll(move[1]); err == nil {
			err = os.Rename(move[0], move[1])
		}
	}
	if err == nil {
		err = syncDir(data)
	}
	if err == nil {
		err = os.RemoveAll(come.Path)
	}
	if err != nil {
		return hint.Add(errs.Wrap(errs.IO, err, "take over the state of another node"), "start this node again: it goes on with that")
	}
	return nil
}

// setAside has the node start without a log, so that it gets the state of another one.
func setAside(data string) error {
	aside := filepath.Join(data, asideName)
	err := removeIndex(data, 0)
	if err == nil {
		err = os.RemoveAll(aside)
	}
	if err == nil {
		err = os.Rename((&DataDir{Path: data}).Segments(), aside)
	}
	if err == nil {
		err = syncDir(data)
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "set aside the log")
	}
	return nil
}
