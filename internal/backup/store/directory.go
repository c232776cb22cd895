package store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
)

const (
	// tempPrefix begins the names of files that are not objects yet.
	tempPrefix = ".dfs-tmp-"
	// lockSuffix ends the names of lock files, which also begin with tempPrefix; see
	// renameUnderLock.
	lockSuffix = ".lock"
	// staleAfter is the age at which a lock file counts as left by a crash. It allows for a file server
	// whose clock is wrong.
	staleAfter = 24 * time.Hour
	// sweepAfter is the age at which a temporary file counts as left by a crash. The time is short,
	// because the file may hold data that the user wants erased. Removing a file too early is safe:
	// the Create that is writing the file merely fails.
	sweepAfter = time.Minute
	// stepSize is the most bytes that are read or written without a sign of progress.
	stepSize = 1 << 20
)

// A directory is a Store in which each object is a file. Each call opens the root anew. A root that
// stayed open would miss a share that is mounted later, and would make umount fail with EBUSY.
type directory struct {
	location Location
	silence  time.Duration
	threads  threads

	mu         sync.Mutex
	swept      map[string]bool // the directories that Delete has swept
	sweptSince time.Time
}

func openDirectory(l Location) *directory {
	// One fsync can take long on a busy share, and shows no progress meanwhile.
	return &directory{location: l, silence: 2 * time.Minute, threads: newThreads()}
}

func (d *directory) Prepare(ctx context.Context) error {
	err := watch(ctx, d.silence, func(c *call) error {
		_, err := detach(c, d.threads, func() (any, error) { return nil, makeRoot(d.location.Target) })
		return classifyFile(err)
	})
	return named("create "+d.location.Target, err)
}

func makeRoot(dir string) error {
	parent := filepath.Dir(dir)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return os.MkdirAll(dir, 0o700) // fails unless it is a directory
	}
	if err := makeRoot(parent); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return syncDir(os.Open, parent)
}

// inRoot runs fn as one call. The os.Root keeps symbolic links from leading out of the directory.
func inRoot[T any](ctx context.Context, d *directory, what string, fn func(*call, *os.Root) (T, error)) (T, error) {
	var result T
	err := watch(ctx, d.silence, func(c *call) (err error) {
		result, err = detach(c, d.threads, func() (none T, _ error) {
			root, err := os.OpenRoot(d.location.Target)
			if errors.Is(err, fs.ErrNotExist) {
				return none, hint.Add(ErrNoStore, "check that %s is mounted", hint.Quote(d.location.Target))
			} else if err != nil {
				return none, err
			}
			defer root.Close()
			return fn(c, root)
		})
		return classifyFile(err)
	})
	return result, named(what, err)
}

func (d *directory) Location() Location { return d.location }

func (d *directory) Require(m Marker) Store { return markedDirectory{d, m} }

type markedDirectory struct {
	*directory
	marker Marker
}

func (d markedDirectory) Create(ctx context.Context, name string, data []byte, pace Pace) error {
	return d.create(ctx, name, data, pace, func(c *call, root *os.Root) error {
		var failure error
		for _, name := range d.marker.Names {
			if found, err := readFile(c, root, name); err == nil && bytes.Equal(found, d.marker.Contents) {
				return nil
			} else if err != errNoObject {
				failure = cmp.Or(failure, err)
			}
		}
		return cmp.Or(failure, ErrNoMarker)
	})
}

func (d *directory) Create(ctx context.Context, name string, data []byte, pace Pace) error {
	return d.create(ctx, name, data, pace, func(*call, *os.Root) error { return nil })
}

// create is like Create, but first calls check. The check and the write use the same open
// directory. If the path were resolved twice, a share could be unmounted in between, and the object
// would land on the local disk.
func (d *directory) create(
	ctx context.Context, name string, data []byte, pace Pace, check func(*call, *os.Root) error,
) error {
	if err := checkName(d.location, name); err != nil {
		return err
	}
	_, err := inRoot(ctx, d, "write "+d.location.URL(name), func(c *call, root *os.Root) (any, error) {
		if err := check(c, root); err != nil {
			return nil, err
		}
		err := createFile(c, root, name, data, pace)
		if err != nil && !errors.Is(err, fs.ErrExist) {
			removeEmpty(root, path.Dir(name))
			return nil, err
		}
		// Sync all directories up to the root, even if the file already existed. Another call may
		// have made the file or a parent without having synced it yet, and callers take errs.Exists
		// for a stored object.
		for dir := name; dir != "."; {
			dir = path.Dir(dir)
			c.progress()
			if err := syncDir(root.Open, dir); err != nil {
				return nil, err
			}
		}
		return nil, err
	})
	return err
}

// createFile writes and syncs a temporary file, and then gives the file its name, unless the name
// is taken. So a crash never leaves a partial object.
func createFile(c *call, root *os.Root, name string, data []byte, pace Pace) error {
	temp := path.Join(path.Dir(name), tempPrefix+rand.Text())
	f, err := createWithParents(root, temp)
	if err != nil {
		return err
	}
	defer root.Remove(temp)
	defer f.Close()
	step := portionSize
	if pace == nil {
		step = stepSize
	}
	for portion := range slices.Chunk(data, step) {
		if err := c.pay(pace, len(portion)); err != nil {
			return err
		}
		if _, err := f.Write(portion); err != nil {
			return err
		}
	}
	if err := f.Sync(); err != nil {
		return err
	}
	if err := f.Close(); err != nil {
		return err
	}
	// The caller may have given up long ago, and would not expect the object to appear now.
	if err := c.Err(); err != nil {
		return err
	}
	for _, publish := range publishers {
		if err = publish(c, root, temp, name); !unsupported(err) {
			break
		}
	}
	return err
}

// createWithParents makes a new file, and tries again if a Delete removes its empty directory in between.
func createWithParents(root *os.Root, name string) (f *os.File, err error) {
	for range 100 {
		if err = root.MkdirAll(path.Dir(name), 0o700); err == nil {
			f, err = root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		}
		if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrExist) {
			return f, err
		}
	}
	// Do not wrap err. It may be EEXIST from MkdirAll, and the caller would conclude that the
	// object is stored.
	return nil, errs.New(errs.IO, "%v", err)
}

// publishers are the ways to give a file a name in the same directory without replacing another
// file, in the order in which to try them. NFS has only hard links, FAT has only RENAME_NOREPLACE,
// and some FUSE filesystems have neither.
var publishers = []func(ctx context.Context, root *os.Root, temp, name string) error{
	renameNoReplace,
	func(_ context.Context, root *os.Root, temp, name string) error { return root.Link(temp, name) },
	renameUnderLock,
}

func unsupported(err error) bool {
	return errors.Is(err, errors.ErrUnsupported) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPERM)
}

func renameNoReplace(_ context.Context, root *os.Root, temp, name string) error {
	dir, err := root.Open(path.Dir(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	fd := int(dir.Fd())
	return os.NewSyscallError("rename", unix.Renameat2(fd, path.Base(temp), fd, path.Base(name), unix.RENAME_NOREPLACE))
}

// renameUnderLock excludes other writers of the name with a lock file. If a crash leaves the lock
// file behind, the name cannot be used for staleAfter. Breaking the lock sooner is unsafe: its
// owner may only be slow, and its rename would then replace another writer's object.
func renameUnderLock(ctx context.Context, root *os.Root, temp, name string) error {
	lock := path.Join(path.Dir(name), tempPrefix+path.Base(name)+lockSuffix)
	for attempt := 0; ; attempt++ {
		f, err := root.OpenFile(lock, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err == nil {
			f.Close()
			break
		} else if !errors.Is(err, fs.ErrExist) {
			return err
		}
		removeIfOlder(root, lock, staleAfter)
		if attempt == 100 || !tasks.Sleep(ctx, 50*time.Millisecond) {
			return hint.Add(errs.New(errs.Unavailable, "another writer has locked the name"),
				"if it has crashed: rm %s", hint.Quote(filepath.Join(root.Name(), lock)))
		}
	}
	defer root.Remove(lock)
	if _, err := root.Lstat(name); err == nil {
		return unix.EEXIST
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return root.Rename(temp, name)
}

func syncDir(open func(string) (*os.File, error), dir string) error {
	f, err := open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	// Filesystems that change directories synchronously, such as SMB, may refuse the call.
	if err := f.Sync(); !errors.Is(err, unix.EINVAL) && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return nil
}

func (d *directory) Read(ctx context.Context, o Object) ([]byte, error) {
	if err := checkName(d.location, o.Name); err != nil {
		return nil, err
	}
	data, err := inRoot(ctx, d, "read "+d.location.URL(o.Name), func(c *call, root *os.Root) ([]byte, error) {
		return readFile(c, root, o.Name)
	})
	return data, classifyRead(err)
}

func (d *directory) Probe(context.Context, Object) error { return nil }

func readFile(c *call, root *os.Root, name string) ([]byte, error) {
	f, err := root.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0) // without O_NONBLOCK, opening a FIFO would hang
	if absent(err) {
		return nil, errNoObject
	} else if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	switch {
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		return nil, errNoObject
	case info.Size() > MaxSize:
		return nil, errTooLarge
	}
	data := make([]byte, info.Size())
	for portion := range slices.Chunk(data, stepSize) {
		if _, err := io.ReadFull(watchedReader{f, c.progress}, portion); err != nil {
			return nil, err
		}
	}
	return data, nil
}

func (d *directory) Stat(ctx context.Context, name string) (Object, error) {
	if err := checkName(d.location, name); err != nil {
		return Object{}, err
	}
	return inRoot(ctx, d, "look for "+d.location.URL(name), func(_ *call, root *os.Root) (Object, error) {
		info, err := root.Lstat(name)
		if absent(err) || err == nil && !info.Mode().IsRegular() {
			return Object{}, errNoObject
		} else if err != nil {
			return Object{}, err
		}
		return Object{Name: name, Size: info.Size(), Written: info.ModTime()}, nil
	})
}

func absent(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) }

func (d *directory) List(ctx context.Context, prefix string) ([]Object, error) {
	return inRoot(ctx, d, "list "+d.location.URL(prefix), func(c *call, root *os.Root) ([]Object, error) {
		var objects []Object
		err := walk(c, root, prefix, func(o Object) error {
			objects = append(objects, o)
			return nil
		})
		slices.SortFunc(objects, byName)
		return objects, err
	})
}

func (d *directory) Dirs(ctx context.Context) ([]string, error) {
	return inRoot(ctx, d, "list "+d.location.Target, func(c *call, root *os.Root) (dirs []string, _ error) {
		err := readDir(c, root, ".", "", func(o Object, isDir bool) (err error) {
			if isDir {
				err = walk(c, root, o.Name+"/", func(Object) error { return fs.SkipAll })
			}
			if err == fs.SkipAll {
				dirs = append(dirs, o.Name)
				err = nil
			}
			return err
		})
		slices.Sort(dirs)
		return dirs, err
	})
}

// walk calls visit for the objects whose names begin with prefix, in any order, until it returns an error.
func walk(c *call, root *os.Root, prefix string, visit func(Object) error) error {
	parent, start := path.Split(prefix)
	dir := strings.TrimSuffix(parent, "/")
	if parent == "" {
		dir = "."
	} else if !validName(dir) || dir == "lost+found" {
		// The target may be the top of a disk. Only root may read lost+found, so the listing would fail
		// there.
		return nil
	}
	err := readDir(c, root, dir, start, func(o Object, isDir bool) error {
		if isDir {
			return walk(c, root, o.Name+"/", visit)
		}
		return visit(o)
	})
	if absent(err) && dir != "." {
		return nil
	}
	return err
}

// readDir calls visit for the objects and directories in dir whose last elements begin with start,
// until visit returns an error. readDir filters the names before it asks for attributes, because
// each stat may take a round trip to a file server.
func readDir(c *call, root *os.Root, dir, start string, visit func(o Object, isDir bool) error) error {
	f, err := root.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	for c.Err() == nil {
		names, err := f.Readdirnames(256)
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		for _, name := range names {
			if !strings.HasPrefix(name, start) || !validName(name) {
				continue
			}
			var st unix.Stat_t
			err := unix.Fstatat(int(f.Fd()), name, &st, unix.AT_SYMLINK_NOFOLLOW)
			if kind := st.Mode & unix.S_IFMT; err == nil && (kind == unix.S_IFREG || kind == unix.S_IFDIR) {
				o := Object{Name: path.Join(dir, name), Size: st.Size, Written: time.Unix(st.Mtim.Unix())}
				err = visit(o, kind == unix.S_IFDIR)
			}
			if err != nil && !absent(err) {
				return err
			}
		}
		c.progress()
	}
	return c.Err()
}

func (d *directory) Delete(ctx context.Context, name string) error {
	if err := checkName(d.location, name); err != nil {
		return err
	}
	_, err := inRoot(ctx, d, "delete "+d.location.URL(name), func(c *call, root *os.Root) (any, error) {
		dir, err := root.OpenFile(path.Dir(name), os.O_RDONLY|unix.O_DIRECTORY, 0)
		if absent(err) {
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		defer dir.Close()
		if err := unix.Unlinkat(int(dir.Fd()), path.Base(name), 0); err != nil && !absent(err) && err != unix.EISDIR {
			return nil, err
		}
		if d.sweepDue(path.Dir(name)) {
			sweep(c, root, dir, path.Dir(name))
		}
		// The object may hold data that the user wants erased, and must not come back after a power
		// cut.
		if err := syncDir(root.Open, path.Dir(name)); err != nil && !absent(err) {
			return nil, err
		}
		removeEmpty(root, path.Dir(name))
		return nil, nil
	})
	return err
}

// sweepDue reports whether Delete should look for stale files in dir, which it does about once an
// hour. A sweep reads the whole directory, so with a sweep in each Delete, emptying a directory
// would take quadratic time.
func (d *directory) sweepDue(dir string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.sweptSince) > time.Hour {
		d.swept = map[string]bool{}
		d.sweptSince = time.Now()
	}
	due := !d.swept[dir]
	d.swept[dir] = true
	return due
}

// sweep removes the old temporary files of an open directory, as far as it can.
func sweep(c *call, root *os.Root, f *os.File, dir string) {
	for c.Err() == nil {
		names, err := f.Readdirnames(256)
		if err != nil {
			return
		}
		for _, name := range names {
			switch {
			case !strings.HasPrefix(name, tempPrefix):
			case strings.HasSuffix(name, lockSuffix):
				removeIfOlder(root, path.Join(dir, name), staleAfter)
			default:
				removeIfOlder(root, path.Join(dir, name), sweepAfter)
			}
		}
		c.progress()
	}
}

func removeIfOlder(root *os.Root, name string, age time.Duration) {
	if info, err := root.Lstat(name); err == nil && time.Since(info.ModTime()) > age {
		root.Remove(name)
	}
}

// removeEmpty removes dir and its parents below the root, as long as they are empty directories.
func removeEmpty(root *os.Root, dir string) {
	for ; dir != "."; dir = path.Dir(dir) {
		parent, err := root.OpenFile(path.Dir(dir), os.O_RDONLY|unix.O_DIRECTORY, 0)
		if err != nil {
			return
		}
		err = unix.Unlinkat(int(parent.Fd()), path.Base(dir), unix.AT_REMOVEDIR)
		parent.Close()
		if err != nil {
			return
		}
	}
}
