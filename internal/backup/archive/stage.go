package archive

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// A stage is a hidden directory in which only the caller can change anything.
//
// Root may extract into the home of a user, who can rename all that is in there. If the user could put symbolic links
// in the place of the stage, root would write to any file. So the stage is used through a descriptor, not by its name.
type stage struct{ dir *os.File }

func newStage(parent string) (stage, error) {
	name, err := os.MkdirTemp(parent, ".dfs-backup-")
	if err != nil {
		return stage{}, err
	}
	dir, err := os.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return stage{}, err
	}
	s := stage{dir}
	if err := s.checkPrivate(); err != nil {
		return stage{}, errors.Join(s.explain(err), s.remove(nil))
	}
	return s, nil
}

// checkPrivate fails if the directory was replaced before it was opened. It compares its owner and mode with those of
// a new file, because a share may map the caller to another user, and FAT gives the same ones to all files.
func (s stage) checkPrivate() error {
	name := filepath.Join(s.path(), ".dfs-backup-owner")
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	var file, dir unix.Stat_t
	err = errors.Join(unix.Fstat(int(f.Fd()), &file), unix.Fstat(int(s.dir.Fd()), &dir), f.Close(), os.Remove(name))
	if err == nil && (dir.Uid != file.Uid || dir.Mode&^file.Mode&0o022 != 0) {
		err = hint.Add(errs.New(errs.NotPermitted, "another user can write to %s", s.dir.Name()),
			"choose another directory with --to")
	}
	return err
}

func (s stage) path() string { return procPath(s.dir) }

// procPath returns a path that leads to an open file, wherever that moves.
func procPath(f *os.File) string { return fmt.Sprint("/proc/self/fd/", f.Fd()) }

// explain makes an error name the stage as the user knows it.
func (s stage) explain(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		if rest, ok := strings.CutPrefix(e.Path, s.path()+"/"); ok {
			e.Path = filepath.Join(s.dir.Name(), rest)
		}
	}
	return err
}

// remove removes the stage, with those of its entries that are still there.
func (s stage) remove(entries []*node) (err error) {
	for _, n := range entries {
		err = errors.Join(err, s.explain(os.RemoveAll(filepath.Join(s.path(), n.path))))
	}
	return errors.Join(err, s.dir.Close(), pathError("remove", s.dir.Name(), unix.Rmdir(s.dir.Name())))
}
