package volumes

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/cli/history"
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
	if err := s.Detach(id, ""); err != nil {
		return err
	}
	data := path.Join(dir, dataName)
	if ok, err := s.exists(data); err != nil {
		return err
	} else if !ok {
		return s.removeAll(dir)
	}
	if err := revoke(ctx, data); err != nil { // first, or a pod could go on writing
		return err
	}
	kept, err := s.dropOwnSnapshots(ctx, dir)
	if err != nil {
		return err
	}
	return s.removeExcept(dir, kept)
}

// dropOwnSnapshots deletes the snapshots that pods have taken below dir, and returns the directories of the others.
func (s *Store) dropOwnSnapshots(ctx context.Context, dir string) (kept []string, _ error) {
	all, err := history.Snapshots(ctx, s.target(dir), history.SnapshotOptions{Below: true})
	if err != nil {
		return nil, err
	}
	for _, snapshot := range all {
		of, err := filepath.Rel(s.mount.Dir, snapshot.Dir)
		if err == nil && snapshot.Protected {
			kept = append(kept, of)
		} else if err == nil {
			err = history.DeleteSnapshot(s.target(of), snapshot.Name)
		}
		if err != nil {
			return nil, err
		}
	}
	return kept, nil
}

// removeExcept removes a tree, except for some directories in it and those above them.
func (s *Store) removeExcept(name string, kept []string) error {
	if !slices.ContainsFunc(kept, func(dir string) bool { return strings.HasPrefix(dir+"/", name+"/") }) {
		return s.removeAll(name)
	}
	clearFlags(s.root, name)
	entries, err := s.list(name)
	for _, entry := range entries {
		if err == nil {
			err = s.removeExcept(path.Join(name, entry), kept)
		}
	}
	return err
}

// removeAll removes a tree, even if a pod has made files in it immutable or append-only.
func (s *Store) removeAll(name string) error {
	err := s.root.RemoveAll(name)
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	clearAllFlags(s.root, name)
	return s.root.RemoveAll(name)
}

// clearAllFlags calls clearFlags for a tree. The removal that follows reports what has failed.
func clearAllFlags(parent *os.Root, name string) {
	info, err := parent.Lstat(name)
	if err != nil || !info.IsDir() && !info.Mode().IsRegular() {
		return
	}
	clearFlags(parent, name)
	dir, err := parent.OpenRoot(name)
	if err != nil {
		return
	}
	defer dir.Close()
	entries, _ := fs.ReadDir(dir.FS(), ".")
	for _, e := range entries {
		clearAllFlags(dir, e.Name())
	}
}

// clearFlags undoes chattr(1) on a directory or a regular file.
func clearFlags(parent *os.Root, name string) {
	if f, err := parent.Open(name); err == nil {
		defer f.Close()
		if flags, err := unix.IoctlGetUint32(int(f.Fd()), unix.FS_IOC_GETFLAGS); err == nil && flags != 0 {
			_ = unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, 0)
		}
	}
}
