package archive

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// DamagedSuffix ends the name of an extracted file of which some data was in a damaged pack. It has zeros there.
const DamagedSuffix = ".damaged"

// Extract writes a file or a tree, as it was at im.At, into the directory dir. name is a path from the root of the
// filesystem, in which no symbolic link is followed. It gets its last element as its name, but the entries of the
// root go directly into dir. Extract restores types, hard links, holes, permissions, times and extended
// attributes, and owners if the caller is root.
//
// Extract overwrites nothing, and a file gets its name only once it is complete. It leaves out the files that the
// backup does not have at that moment, and lists them in the result. It fails with errs.NotFound, with errs.Exists,
// and with errs.Stale if the backup does not have the moment at all.
func (im *Image) Extract(ctx context.Context, name, dir string) (*Result, error) {
	e := &extraction{
		Image: im, then: namespace.HistoricalReader(im.x, im.At), result: &Result{At: im.At},
		first: map[ids.Ino]*node{}, wants: map[int][]want{}, setsOwners: os.Geteuid() == 0,
	}
	name = path.Clean("/" + name)
	top, err := e.resolve(name)
	if err != nil {
		return nil, err
	}
	if e.base = path.Dir(name); name == "/" {
		err = e.addEntries(ctx, top, "")
	} else {
		err = e.add(ctx, top, path.Base(name))
	}
	if err = cmp.Or(err, im.x.Err()); err != nil {
		return nil, err
	}
	if err := e.write(ctx, dir); err != nil {
		return nil, errs.Wrap(errs.KindOf(err), err, "extract %s", name)
	}
	return e.result, nil
}

// An extraction is the state of Image.Extract.
type extraction struct {
	*Image
	then   index.Reader // the namespace at At
	base   string       // the directory in the filesystem that the paths of nodes are relative to
	result *Result

	setsOwners bool

	nodes []*node           // each directory before its entries
	first map[ids.Ino]*node // of the directories, and of the files with several names
	wants map[int][]want    // by pack
}

// A node is a name that is extracted.
type node struct {
	path    string
	ino     ids.Ino
	inode   namespace.Inode
	attr    contents.Attr // of a regular file
	link    *node         // an earlier name of the same file, or nil
	damaged bool
	skipped bool // the caller may not make such a file
}

func (n *node) isTop() bool { return !strings.Contains(n.path, "/") }

// A want is a range of a file and its place in a pack.
type want struct {
	file  *node
	piece contents.Piece
}

func (e *extraction) resolve(name string) (ino ids.Ino, err error) {
	if _, missed := namespace.GapAt(e.names(), e.At); missed {
		return 0, e.refuse(errs.New(errs.Stale, "the cluster had lost its state at that time"))
	}
	if !namespace.Preserved(e.names(), e.At) {
		return 0, e.refuse(errs.New(errs.Stale, "the cluster had discarded that moment before it was uploaded"))
	}
	ino = ids.RootIno
	for element := range strings.FieldsFuncSeq(name, func(c rune) bool { return c == '/' }) {
		dir := ino
		if ino, _, err = namespace.Lookup(e.then, dir, element); err == nil {
			continue
		}
		if namespace.VisibilityAt(e.names(), dir, e.At) != namespace.Intact {
			return 0, e.refuseAround(errs.New(errs.Stale, "the cluster had discarded that version of a directory above %s", name))
		}
		return 0, hint.Add(errs.Wrap(errs.KindOf(err), err, "%s did not exist at %v", name, e.At),
			"give the path from the root of the filesystem, without the mount point and without symbolic links")
	}
	if namespace.VisibilityAt(e.names(), ino, e.At) != namespace.Intact {
		return 0, e.refuseAround(errs.New(errs.Stale, "the cluster had discarded that version of %s", name))
	}
	return ino, nil
}

func (e *extraction) lose(name string) {
	e.result.LostFiles = append(e.result.LostFiles, path.Join(e.base, name))
}

// add plans the extraction of a file or a tree.
func (e *extraction) add(ctx context.Context, ino ids.Ino, name string) error {
	inode, err := namespace.Stat(e.then, ino)
	if err != nil || namespace.VisibilityAt(e.names(), ino, e.At) != namespace.Intact {
		e.lose(name)
		return nil
	}
	n := &node{path: name, ino: ino, inode: inode, link: e.first[ino]}
	switch {
	case inode.IsDir() && n.link != nil:
		return errs.New(errs.Corrupt, "the directory %s is in the backup twice", name)
	case inode.Type() == namespace.Regular && n.link == nil && !e.addContents(n):
		e.lose(name)
		return nil
	case n.link == nil && (inode.IsDir() || inode.Nlink > 1):
		e.first[ino] = n
	}
	if e.nodes = append(e.nodes, n); inode.IsDir() {
		return e.addEntries(ctx, ino, name)
	}
	return nil
}

func (e *extraction) addEntries(ctx context.Context, dir ids.Ino, parent string) error {
	entries := map[string]ids.Ino{}
	namespace.List(e.then, dir, "", func(name string, ino ids.Ino, _ namespace.Type) bool {
		entries[name] = ino
		return true
	})
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		if name == "" || name == "." || name == ".." || strings.Contains(name, "/") { // it would lead out of the tree
			return errs.New(errs.Corrupt, "the backup has the invalid name %q", name)
		}
		if err := e.add(ctx, entries[name], path.Join(parent, name)); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// addContents finds the data of a regular file, and reports whether the backup has that version.
func (e *extraction) addContents(n *node) bool {
	shard := contents.HistoricalReader(e.x, ids.ShardOf(n.ino, e.Shards), e.At)
	if n.attr, _ = contents.Stat(shard, n.ino); n.attr.Lost || namespace.Purged(e.names(), n.ino, e.At) {
		return false
	}
	contents.Map(shard, n.ino, 0, n.attr.Size, func(p contents.Piece) bool {
		if p.Hole {
			return true
		}
		if spans := e.locate(dataOfPiece(p)); len(spans) > 0 {
			number := spans[0].blob.pack
			e.wants[number] = append(e.wants[number], want{n, p})
			e.result.Bytes += p.Len
		} else {
			n.damaged = true
			e.result.addDamage(errNoData)
		}
		return true
	})
	return true
}

// write makes the files in a hidden directory within dir, and then moves them out of it.
func (e *extraction) write(ctx context.Context, dir string) (err error) {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	tops := slices.DeleteFunc(slices.Clone(e.nodes), func(n *node) bool { return !n.isTop() })
	for _, n := range tops {
		if _, err := os.Lstat(filepath.Join(dir, n.path)); err == nil {
			return hint.Add(errs.New(errs.Exists, "%s exists", filepath.Join(dir, n.path)), "choose another directory with --to")
		}
	}
	s, err := newStage(dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(s.explain(err), s.remove(tops)) }()
	stage := s.path()
	for _, n := range e.nodes {
		if err := cmp.Or(e.create(stage, n), ctx.Err()); err != nil {
			return err
		}
	}
	isSkipped := func(n *node) bool { return n.skipped }
	e.nodes, tops = slices.DeleteFunc(e.nodes, isSkipped), slices.DeleteFunc(tops, isSkipped)
	if err := e.writeData(ctx, stage); err != nil {
		return err
	}
	if err := e.markDamaged(stage); err != nil {
		return err
	}
	// A directory comes after its entries, because it may deny access to them.
	for _, n := range slices.Backward(e.nodes) {
		if n.link == nil && !(n.inode.IsDir() && n.isTop()) {
			if err := e.setMetadata(filepath.Join(stage, n.path), n); err != nil {
				return err
			}
		}
	}
	if err := syncFilesystem(stage); err != nil {
		return err
	}
	for _, n := range tops {
		if err := e.publish(filepath.Join(stage, n.path), filepath.Join(dir, n.path), n); err != nil {
			return err
		}
	}
	e.result.Files = int64(len(e.nodes))
	return syncFilesystem(stage)
}

// publish moves a file or a tree out of the stage. A read-only directory cannot move, so it gets its metadata
// afterwards.
func (e *extraction) publish(from, to string, n *node) error {
	if !n.inode.IsDir() {
		return renameNew(from, to)
	}
	f, err := os.Open(from)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := renameNew(from, to); err != nil {
		return err
	}
	return e.setMetadata(procPath(f)+"/.", n)
}

// create makes a file without its data, for the owner only.
func (e *extraction) create(dir string, n *node) error {
	name := filepath.Join(dir, n.path)
	switch t := n.inode.Type(); {
	case n.link != nil && n.link.skipped:
		n.skipped = true
		return nil
	case n.link != nil:
		return os.Link(filepath.Join(dir, n.link.path), name)
	case t == namespace.Directory:
		return os.Mkdir(name, 0o700)
	case t == namespace.Symlink:
		return os.Symlink(n.inode.Target, name)
	case t != namespace.Regular:
		err := unix.Mknod(name, t.Mode()|0o600, int(n.inode.Rdev))
		if n.skipped = err == unix.EPERM; n.skipped {
			e.chain.warn(errs.Wrap(errs.NotPermitted, err, "leaving out the special file %s", path.Join(e.base, n.path)))
			return nil
		}
		return pathError("mknod", name, err)
	}
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(n.attr.Size), f.Close())
}

func (e *extraction) writeData(ctx context.Context, dir string) error {
	var done int64
	return e.eachPack(ctx, slices.Sorted(maps.Keys(e.wants)), func(number int, p *pack) error {
		for wants := e.wants[number]; len(wants) > 0; {
			n := wants[0].file
			f, err := os.OpenFile(filepath.Join(dir, n.path), os.O_WRONLY, 0)
			if err != nil {
				return err
			}
			for ; err == nil && len(wants) > 0 && wants[0].file == n; wants = wants[1:] {
				done += wants[0].piece.Len
				data, damage, failure := e.readPiece(wants[0].piece, func(wanted int) (*pack, error) {
					if wanted == number {
						return p, nil
					}
					return e.readPack(ctx, wanted)
				})
				if failure != nil {
					err = failure
				} else if damage != nil {
					n.damaged = true
					e.result.addDamage(damage)
				} else {
					_, err = f.WriteAt(data, wants[0].piece.FileOff)
				}
			}
			if err = errors.Join(err, f.Close()); err != nil {
				return err
			}
		}
		e.chain.progress("extracting", done, e.result.Bytes)
		return nil
	})
}

// markDamaged renames the files that lack data, so that nobody takes one for the original (BA1).
func (e *extraction) markDamaged(dir string) error {
	for _, n := range e.nodes {
		if !n.damaged && (n.link == nil || !n.link.damaged) {
			continue
		}
		e.lose(n.path)
		// The new name may be too long, or that of another file.
		parent, name := path.Split(n.path)
		name = name[:min(len(name), namespace.MaxName-32)]
		for suffix := DamagedSuffix; ; suffix = "~" + suffix {
			err := renameNew(filepath.Join(dir, n.path), filepath.Join(dir, parent, name+suffix))
			if err == nil {
				n.path = parent + name + suffix
				break
			}
			if !errors.Is(err, fs.ErrExist) {
				return err
			}
		}
	}
	return nil
}

func (e *extraction) setMetadata(name string, n *node) error {
	if e.setsOwners { // first, because it clears the set-user-ID bit and capabilities
		if err := unix.Lchown(name, int(n.inode.UID), int(n.inode.GID)); err != nil { // as on NFS with root_squash
			e.chain.warn(errs.Wrap(errs.NotPermitted, err, "not restoring the owners"))
			e.setsOwners = false
		}
	}
	atime, mtime, _ := n.attr.Times(n.inode.Atime, n.inode.Mtime, n.inode.Ctime)
	times := []unix.Timespec{unix.NsecToTimespec(atime), unix.NsecToTimespec(mtime)}
	if err := unix.UtimesNanoAt(unix.AT_FDCWD, name, times, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return pathError("set the times of", name, err)
	}
	xattrs, _ := namespace.ListXattr(e.then, n.ino) // the inode exists
	slices.Reverse(xattrs)                          // user.* needs the permission that system.posix_acl_access may take away
	for _, xattr := range xattrs {
		value, _ := namespace.GetXattr(e.then, n.ino, xattr)
		if err := unix.Lsetxattr(name, xattr, value, 0); err != nil { // the contents matter more
			e.chain.warn(pathError("set "+xattr+" of", path.Join(e.base, n.path), err))
		}
	}
	mode := n.inode.Mode & namespace.ModePerm
	if !e.setsOwners && !n.inode.IsDir() { // the file would run as the caller
		mode &^= unix.S_ISUID | unix.S_ISGID
	}
	if n.inode.Type() == namespace.Symlink {
		return nil
	}
	return pathError("chmod", name, unix.Chmod(filepath.Clean(name), mode)) // an ACL may have denied the search for "."
}

// renameNew renames a file, and fails with fs.ErrExist if the new name is taken.
func renameNew(from, to string) error {
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	if err == unix.EINVAL { // NFS, for one, does not support the flag
		if _, err = os.Lstat(to); err == nil {
			err = unix.EEXIST
		} else {
			err = unix.Rename(from, to)
		}
	}
	return pathError("rename to", to, err)
}

func syncFilesystem(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(pathError("sync", dir, unix.Syncfs(int(f.Fd()))), f.Close())
}

func pathError(op, name string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: name, Err: err}
}
