package volumes

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
)

// A Revoker ends the access of all clients that are confined to a directory, given relative to that of the Store.
type Revoker func(ctx context.Context, dir string) error

// Delete removes a volume, if it exists. Its snapshots stay, and its history expires as that of any deleted files.
// id must satisfy IsID.
func (s *Store) Delete(ctx context.Context, id string, revoke Revoker) error {
	if ok, err := s.exists(liveDir, id); err != nil {
		return err
	} else if ok {
		if err := s.root.MkdirAll(deletedDir, 0o700); err != nil {
			return err
		}
		if err := s.root.Rename(path.Join(liveDir, id), path.Join(deletedDir, id)); err != nil {
			return err
		}
	}
	return s.Tidy(ctx, id, revoke)
}

// Unfinished returns the IDs for which Tidy may have work.
func (s *Store) Unfinished() ([]string, error) {
	creating, err1 := s.list(creatingDir)
	deleted, err2 := s.list(deletedDir)
	all := slices.DeleteFunc(append(creating, deleted...), func(id string) bool { return !IsID(id) })
	return all, errors.Join(err1, err2)
}

// Tidy takes back the unfinished creation of a volume, and continues its deletion as far as its snapshots allow. It
// leaves a volume that exists alone.
func (s *Store) Tidy(ctx context.Context, id string, revoke Revoker) error {
	if err := s.Abandon(ctx, id); err != nil {
		return err
	}
	dir := path.Join(deletedDir, id)
	if ok, err := s.exists(dir); !ok {
		return err
	}
	if err := s.root.RemoveAll(path.Join(attachedDir, id)); err != nil {
		return err
	}
	data := path.Join(dir, dataName)
	ok, err := s.exists(data)
	if ok {
		err = revoke(ctx, data) // first, or a pod could go on writing
	}
	if err != nil {
		return err
	}
	protected, err := history.Snapshots(ctx, s.target(dir), history.SnapshotOptions{Below: true, Protected: true})
	if err != nil {
		return err
	}
	var kept []string
	for _, snapshot := range protected {
		kept = append(kept, strings.TrimPrefix(path.Join(snapshot.Dir, snapshotsName, snapshot.Name), s.mount.Dir+"/"))
	}
	return s.remove(dir, kept)
}

// snapshotsName is the directory in which each directory shows its snapshots.
const snapshotsName = "@snapshots"

// remove removes a tree and its snapshots, whatever a pod has done to it. It leaves the snapshots with the paths in
// kept, and the directories on those.
func (s *Store) remove(name string, kept []string) error {
	parent, err := s.root.Open(path.Dir(name))
	if err != nil {
		return err
	}
	defer parent.Close()
	switch err := removeAt([]*openDir{{fd: int(parent.Fd())}}, path.Base(name), below(kept, path.Dir(name))); {
	case err == nil:
		return nil
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENOTEMPTY):
		// A copy whose caller has crashed takes a moment to stop, and then removes its own files.
		return errs.New(errs.Unavailable, "%s is still changing, and cannot be removed yet", name)
	default:
		return &fs.PathError{Op: "remove", Path: name, Err: err}
	}
}

// below returns the paths that lead through the directory name, relative to it.
func below(paths []string, name string) (inside []string) {
	for _, p := range paths {
		if rest, ok := strings.CutPrefix(p, name+"/"); ok {
			inside = append(inside, rest)
		}
	}
	return inside
}

// An openDir is a directory that is being emptied.
type openDir struct {
	fd      int
	entries []string // those that are still to be removed
}

// A pod can build a tree of any depth, but each level costs the removal a descriptor, and the nodes a step in every
// check of access. So a directory at maxDepth is moved up into the volume's root, and removed from there.
const (
	maxDepth  = 32
	rootDepth = 2 // as in deleted/ID/data
)

// removeAt is remove for an entry of the last of some nested directories. It uses no paths, because a tree can be
// deeper than those reach.
func removeAt(above []*openDir, name string, kept []string) error {
	parent := above[len(above)-1].fd
	err := unix.Unlinkat(parent, name, 0)
	if err != unix.EISDIR && err != unix.EPERM {
		return err
	}
	fd, err := unix.Openat(parent, name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), name)
	defer f.Close()
	if flags, err := unix.IoctlGetUint32(fd, unix.FS_IOC_GETFLAGS); err == nil && flags != 0 { // from chattr(1)
		_ = unix.IoctlSetPointerInt(fd, unix.FS_IOC_SETFLAGS, 0) // the removal reports a failure
	}
	entries, err := f.Readdirnames(0)
	if errors.Is(err, unix.ENOTDIR) {
		return unix.Unlinkat(parent, name, 0)
	}
	kept = below(kept, name)
	if len(above) >= maxDepth && len(kept) == 0 {
		// This fails if an administrator has set a quota in between. The directory is then removed where it is.
		if root, moved := above[rootDepth], rand.Text(); unix.Renameat(parent, name, root.fd, moved) == nil {
			root.entries = append(root.entries, moved)
			return nil
		}
	}
	for dir := (&openDir{fd, entries}); err == nil && len(dir.entries) > 0; dir.entries = dir.entries[1:] {
		err = removeAt(append(above, dir), dir.entries[0], kept)
	}
	if err != nil {
		return err
	}
	if err := unix.Unlinkat(parent, name, unix.AT_REMOVEDIR); err != unix.ENOTEMPTY {
		return err
	}
	if err := removeSnapshots(fd, below(kept, snapshotsName)); err != nil || len(kept) > 0 {
		return err
	}
	return unix.Unlinkat(parent, name, unix.AT_REMOVEDIR)
}

// removeSnapshots deletes the snapshots of an open directory, except for those with some names.
func removeSnapshots(dir int, kept []string) error {
	fd, err := unix.Openat(dir, snapshotsName, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), snapshotsName)
	defer f.Close()
	names, err := f.Readdirnames(0)
	for _, name := range names {
		if err == nil && !slices.Contains(kept, name) {
			err = unix.Unlinkat(fd, name, unix.AT_REMOVEDIR)
		}
	}
	return err
}
