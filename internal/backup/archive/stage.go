package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A stage is a hidden directory in the destination, in which an extraction builds the files before
// they get their names. Only the caller can change anything in the stage.
//
// Root may extract into the home of a user, who can rename any entry of that home. If the user
// replaced the stage with a directory of symbolic links, root would write to files of the user's
// choice. So the stage is used through a descriptor, and not by its name.
type stage struct {
	dir     *os.File
	root    string // a path that leads through the descriptor dir
	parent  string
	created int                // how many directories newStage has made, from parent upwards
	shelves [stageShelves]bool // which of the subdirectories exist
	only    []*os.File         // see syncOnly

	// isFUSE says that syncfs(2) cannot be trusted. Linux does not pass that call on to most FUSE
	// filesystems, and reports success. Each file and each directory then needs an fsync(2). It is
	// also set if the type is unknown.
	isFUSE bool
}

// stageShelves is the number of subdirectories over which a stage spreads its inodes.
const stageShelves = 256

// newStage makes a stage in the directory parent, and creates parent if necessary.
func newStage(parent string) (*stage, error) {
	created := 0
	for dir := parent; checkFree(dir) == nil && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		created++
	}
	if err := os.MkdirAll(parent, 0o777); err != nil {
		return nil, err
	}
	name, err := os.MkdirTemp(parent, ".dfs-backup-")
	if err != nil {
		return nil, err
	}
	dir, err := os.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	s := &stage{dir: dir, root: procPath(dir), parent: parent, created: created}
	var destination unix.Statfs_t
	s.isFUSE = unix.Fstatfs(int(dir.Fd()), &destination) != nil || destination.Type == unix.FUSE_SUPER_MAGIC
	err = s.checkPrivate()
	if err == nil {
		err = s.dropDefaultACL()
	}
	if err != nil {
		return nil, errors.Join(s.explain(err), s.remove())
	}
	return s, nil
}

// dropDefaultACL removes the default ACL that the stage has inherited from the destination. Every
// extracted file would inherit the ACL in turn, and be open to users who could not read the
// original (BA4). The final rename into the destination adds no ACL.
func (s *stage) dropDefaultACL() error {
	_, err := unix.Fgetxattr(int(s.dir.Fd()), namespace.ACLDefault, nil)
	if err == unix.ENODATA || err == unix.EOPNOTSUPP {
		return nil
	}
	return pathError("remove the default ACL of", s.dir.Name(), unix.Fremovexattr(int(s.dir.Fd()), namespace.ACLDefault))
}

// checkPrivate fails if another user can write to the stage. That user may have replaced the
// directory between its creation and its opening.
//
// The check compares the stage with a new file, and not with the caller's user ID and mode 0700. A
// share may map the caller to another user, and FAT gives all files the same owner and mode.
func (s *stage) checkPrivate() error {
	name := filepath.Join(s.root, ".dfs-backup-owner")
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

// procPath returns a path that leads to an open file, even after the file is renamed.
func procPath(f *os.File) string { return fmt.Sprint("/proc/self/fd/", f.Fd()) }

// explain replaces the /proc path in an error with the stage's name in the destination.
func (s *stage) explain(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		if rest, ok := strings.CutPrefix(e.Path, s.root+"/"); ok {
			e.Path = filepath.Join(s.dir.Name(), rest)
		}
	}
	return err
}

func (s *stage) shelf(number int) string { return s.root + "/" + strconv.Itoa(number) }

// shelfOf returns the subdirectory for an inode. Inodes that were created together share a
// subdirectory.
func shelfOf(ino ids.Ino) int { return int(ino >> 12 % stageShelves) }

// pathOf returns the path of an inode until it has moved.
func (s *stage) pathOf(ino ids.Ino) string {
	return s.shelf(shelfOf(ino)) + "/" + strconv.FormatUint(uint64(ino), 10)
}

// create makes an inode without its data, for the owner only. It fails with fs.ErrExist if the stage has it already.
func (s *stage) create(ino ids.Ino, inode node) error {
	if shelf := shelfOf(ino); !s.shelves[shelf] {
		if err := os.Mkdir(s.shelf(shelf), 0o700); err != nil {
			return err
		}
		s.shelves[shelf] = true
	}
	name := s.pathOf(ino)
	switch t := inode.Type(); {
	case t == namespace.Directory:
		return os.Mkdir(name, 0o700)
	case t == namespace.Symlink:
		return pathError("symlink", name, unix.Symlink(inode.Target, name))
	case t != namespace.Regular:
		return pathError("mknod", name, unix.Mknod(name, t.Mode()|0o600, int(inode.Rdev)))
	}
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return cmp.Or(f.Truncate(inode.file.Size), f.Close())
}

// spaceOfUnnamed returns the bytes that a regular file takes. ok is false unless the file is in the stage, and has not
// got any of its names yet.
func (s *stage) spaceOfUnnamed(ino ids.Ino) (bytes int64, ok bool) {
	var st unix.Stat_t
	err := unix.Lstat(s.pathOf(ino), &st)
	return st.Blocks * 512, err == nil && st.Nlink == 1
}

// move gives an inode a name. For the inode's first name, move also calls setMetadata with a path
// of the inode. A file with several names stays in the stage, as the source of its further links.
func (s *stage) move(ino ids.Ino, inode node, to string, setMetadata func(path string)) error {
	from := s.pathOf(ino)
	// Moving a directory changes its "..", which needs write permission. So a directory gets its
	// mode after the move. Another user may be able to replace the new name by then, so use a
	// descriptor.
	if inode.IsDir() {
		f, err := os.Open(from)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := renameNew(from, to); err != nil {
			return err
		}
		setMetadata(procPath(f) + "/.")
		return nil
	}
	if inode.Nlink == 1 {
		setMetadata(from)
		return renameNew(from, to)
	}
	var st unix.Stat_t
	if err := unix.Lstat(from, &st); err != nil {
		return pathError("link to another name of the file", from, err)
	}
	isFirst := st.Nlink == 1
	if isFirst {
		setMetadata(from)
	}
	err := unix.Link(from, to)
	if err != nil && isFirst { // a filesystem without hard links can have at least one of the names
		return renameNew(from, to)
	}
	return pathError("link", to, err)
}

// sync makes the extracted files durable, whether or not they are still in the stage. If isFUSE is
// set, the caller needs syncEach too.
func (s *stage) sync() error {
	for _, f := range s.only {
		err := unix.Fsync(int(f.Fd()))
		if cannotSync(err) {
			s.endSyncOnly()
			break
		}
		if err != nil {
			return pathError("sync", s.parent, err)
		}
	}
	if s.only != nil {
		return nil
	}
	err := pathError("sync", s.parent, unix.Syncfs(int(s.dir.Fd())))
	if s.isFUSE {
		for _, name := range append(s.parents(), s.root) {
			err = cmp.Or(err, syncPath(name))
		}
	}
	return s.explain(err)
}

// parents returns the paths of the directories outside the stage that get new entries.
func (s *stage) parents() (names []string) {
	for up := range 1 + s.created {
		names = append(names, s.root+strings.Repeat("/..", 1+up))
	}
	return names
}

// cannotSync reports whether an error of fsync(2) says that the filesystem lacks that call. Some
// lack it only for directories.
func cannotSync(err error) bool {
	return errors.Is(err, unix.EINVAL) || errors.Is(err, errors.ErrUnsupported)
}

// syncPath syncs a file or a directory. It does nothing if the filesystem cannot do that, or if the
// caller may write to a directory but not open it.
func syncPath(name string) error {
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrPermission) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := cmp.Or(f.Sync(), f.Close()); !cannotSync(err) {
		return err
	}
	return nil
}

// syncEach syncs the regular files that have not moved yet, and calls failed for each that cannot be synced.
func (s *stage) syncEach(ctx context.Context, failed func(ids.Ino, error)) error {
	for shelf, exists := range s.shelves {
		if !exists {
			continue
		}
		entries, err := os.ReadDir(s.shelf(shelf))
		if err != nil {
			return s.explain(err)
		}
		for _, entry := range entries {
			if err := ctx.Err(); err != nil {
				return err
			}
			ino, err := strconv.ParseUint(entry.Name(), 10, 64)
			if err != nil || !entry.Type().IsRegular() {
				continue
			}
			if err := syncPath(s.pathOf(ids.Ino(ino))); err != nil {
				failed(ids.Ino(ino), err)
			}
		}
	}
	return nil
}

// syncOnly limits sync to one regular file and the directories that get new entries, if it can open
// them. A sync of the whole filesystem is best for a tree. But one file should not wait for the
// writes of other programs, or for the spool.
func (s *stage) syncOnly(ino ids.Ino) {
	for _, name := range append([]string{s.pathOf(ino)}, s.parents()...) {
		f, err := os.Open(name)
		if err != nil {
			s.endSyncOnly()
			return
		}
		s.only = append(s.only, f)
	}
}

// endSyncOnly undoes syncOnly.
func (s *stage) endSyncOnly() {
	for _, f := range s.only {
		_ = f.Close() // it was not written
	}
	s.only = nil
}

// remove removes the stage, with the inodes that are still there.
func (s *stage) remove() (err error) {
	s.endSyncOnly()
	for shelf, exists := range s.shelves {
		if exists {
			err = cmp.Or(err, s.explain(removeTree(s.shelf(shelf))))
		}
	}
	return cmp.Or(err, s.dir.Close(), pathError("remove", s.dir.Name(), unix.Rmdir(s.dir.Name())))
}

// removeTree is os.RemoveAll for a tree that may have read-only directories.
func removeTree(top string) error {
	if err := os.RemoveAll(top); !errors.Is(err, fs.ErrPermission) {
		return err
	}
	_ = filepath.WalkDir(top, func(name string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			_ = os.Chmod(name, 0o700) // RemoveAll reports what remains
		}
		return nil
	})
	return os.RemoveAll(top)
}

// renameNew renames a file, and fails with fs.ErrExist if the new name is taken.
func renameNew(from, to string) error {
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	// The filesystem lacks the flag, as NFS does. Check and rename in two steps, which is not
	// atomic.
	if err == unix.EINVAL {
		err = unix.EEXIST
		if checkFree(to) == nil {
			err = unix.Rename(from, to)
		}
	}
	return pathError("rename", to, err)
}

func pathError(op, name string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: name, Err: err}
}
