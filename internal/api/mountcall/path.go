package mountcall

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/linux/mountpoint"
)

// Target is a path in a mount. It need not exist.
type Target struct {
	Mount Mount
	Path  string // relative to Mount.Dir and valid for fs.ValidPath; "." is the directory itself
	// Time is the time that the user's path named, as in DIR/@t=T/FILE, in a form that ResolveTime
	// takes. It is "" for a path in the present.
	Time string

	timePath    string // the part of Path that came before Time
	timeOfEntry bool   // the form was NAME@t=T, not DIR/@t=T
}

// Followed returns how many names of Path lead to the directory that the user's path follows into the past. If a
// directory has been renamed, DIR/@t=T shows what it held, whereas DIR@t=T shows what had its name.
func (t Target) Followed() int {
	if t.timePath == "" || t.timePath == "." {
		return 0
	} else if t.timeOfEntry {
		return strings.Count(t.timePath, "/")
	}
	return strings.Count(t.timePath, "/") + 1
}

// Abs returns the absolute path in the present.
func (t Target) Abs() string { return filepath.Join(t.Mount.Dir, t.Path) }

// AbsAt returns the absolute path by which the mount shows t.Path at a retained timestamp.
func (t Target) AbsAt(at hlc.Timestamp) string {
	return filepath.Join(t.Mount.Dir, TimestampName(at), t.Path)
}

const (
	maxSymlinks = 40 // as in path_resolution(7)
	hintMounted = "name a path below a mount point; to see them: findmnt -t fuse.dfs,fuseblk.dfs"
)

// Resolve finds the mount of a path that a user gave. It follows symbolic links, except one in dfs
// that is the last component and has no trailing slash. Components that do not exist or follow a
// time are taken as they are written.
//
// It fails with errs.Invalid for a path outside dfs, with errs.AccessDenied if the caller cannot
// search the path, and with errs.Unavailable if the process behind the mount is gone. It blocks
// while the mount has no quorum.
func Resolve(path string) (Target, error) {
	if path == "" {
		return Target{}, hint.Add(errs.New(errs.Invalid, "the path is empty"), hintMounted)
	}
	mounts, err := mountpoint.List()
	if err != nil {
		return Target{}, hint.Add(err, "the commands need /proc, also in a chroot: mount -t proc proc /proc")
	}
	full := path
	if !filepath.IsAbs(path) {
		cwd, err := os.Readlink("/proc/self/cwd") // unlike getcwd(3), also if it was removed
		if err != nil {
			return Target{}, explain("the working directory", err)
		}
		if _, err := unix.Getwd(); err != nil {
			cwd = strings.TrimSuffix(cwd, " (deleted)")
		}
		full = cwd + "/" + path
	}
	if !slices.ContainsFunc(mounts, func(m mountpoint.Mount) bool { return m.Path == "/" }) && isDFS("/") {
		mounts = append(mounts, mountpoint.Mount{Path: "/", Type: mountpoint.Type}) // after chroot(2), it is not listed
	}
	w := walker{mounts: mounts, at: "/", rest: strings.Split(full, "/")}
	for len(w.rest) > 0 {
		if err := w.step(); err != nil {
			return Target{}, err
		}
	}
	m := w.mountOf(w.at)
	if m.Type != mountpoint.Type {
		return Target{}, hint.Add(errs.New(errs.Invalid, "%s is not in a dfs", path), hintMounted)
	}
	t, err := openable(m, w.at, w.time)
	if err == nil && t.Time != "" {
		t.timePath = "."
		t.timeOfEntry = w.timeOfEntry
		if within(w.timeDir, t.Mount.Dir) {
			t.timePath, err = filepath.Rel(t.Mount.Dir, w.timeDir)
		}
	}
	return t, err
}

// isDFS reports whether a directory is in a mount that takes calls.
func isDFS(dir string) bool {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil || st.Type != unix.FUSE_SUPER_MAGIC {
		return false
	}
	_, err := ResolveTime(context.Background(), Target{Mount: Mount{Dir: dir}}, "")
	return errs.KindOf(err) != errs.NotSupported
}

// ResolveDir is Resolve for a path that should be a directory, so it follows every symbolic link.
func ResolveDir(path string) (Target, error) {
	if path != "" && !strings.HasSuffix(path, "/") {
		path += "/"
	}
	return Resolve(path)
}

// openable returns the target for a resolved path, through the highest directory of its mount that
// the caller can open.
func openable(m mountpoint.Mount, path, time string) (Target, error) {
	dir := m.Path
	for {
		rel, err := filepath.Rel(dir, path)
		if err == nil {
			err = unix.Faccessat(unix.AT_FDCWD, dir, unix.R_OK, unix.AT_EACCESS)
		}
		if err == nil {
			return Target{Mount: Mount{dir, m.Source}, Path: rel, Time: time}, nil
		}
		if rel == "." || !errors.Is(err, fs.ErrPermission) {
			return Target{}, explain(dir, err)
		}
		next, _, _ := strings.Cut(rel, "/")
		if info, statErr := os.Lstat(filepath.Join(dir, next)); statErr != nil || !info.IsDir() {
			return Target{}, explain(dir, err)
		}
		dir = filepath.Join(dir, next)
	}
}

// walker resolves a path one component at a time.
type walker struct {
	mounts  []mountpoint.Mount
	at      string   // the resolved part
	rest    []string // the remaining components
	links   int
	time    string
	timeDir string // the path to which time was applied

	timeOfEntry bool // see Target
}

// mountOf returns the topmost mount that contains a resolved path.
func (w *walker) mountOf(path string) (near mountpoint.Mount) {
	for _, m := range w.mounts {
		if within(path, m.Path) && len(m.Path) >= len(near.Path) {
			near = m
		}
	}
	return near
}

func within(path, dir string) bool {
	return strings.HasPrefix(path+"/", strings.TrimSuffix(dir, "/")+"/")
}

func (w *walker) next() (name string) {
	if len(w.rest) > 0 {
		name = w.rest[0]
		w.rest = w.rest[1:]
	}
	return name
}

func (w *walker) step() error {
	name := w.next()
	if name == ".." && w.at == w.timeDir {
		w.time = ""
		w.timeDir = ""
	}
	path := filepath.Join(w.at, name)
	if name == "" || name == "." || name == ".." || w.time != "" {
		w.at = path
		return nil
	}
	inDFS := w.mountOf(w.at).Type == mountpoint.Type
	if inDFS && w.enterHistory(name) {
		return nil
	}
	target, err := os.Readlink(path)
	switch {
	case errors.Is(err, unix.EINVAL), errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENOTDIR),
		err == nil && inDFS && len(w.rest) == 0:
		w.at = path
		return nil
	case err != nil:
		return explain(path, err)
	}
	w.links++
	if w.links > maxSymlinks {
		return errs.New(errs.WouldLoop, "%s: too many levels of symbolic links", path)
	}
	if filepath.IsAbs(target) {
		w.at = "/"
	}
	w.rest = slices.Concat(strings.Split(target, "/"), w.rest)
	return nil
}

// enterHistory consumes a name that leads into history, and reports whether it is one.
func (w *walker) enterHistory(name string) bool {
	var entry string
	mark := max(strings.LastIndex(name, "@t="), strings.LastIndex(name, "@v="))
	gmt, notGMT := time.Parse("@GMT-2006.01.02-15.04.05", name)
	switch {
	case name == "@snapshots":
		w.time = w.next()
	case name == "@history":
		entry = w.next()
		w.time = w.next()
	case mark < 0 && notGMT != nil, mark != 0 && isLive(filepath.Join(w.at, name)):
		return false
	case mark < 0:
		w.time = gmt.Format(time.RFC3339)
	case name[mark+1] == 'v':
		entry = name[:mark]
		w.time = name[mark+1:]
	default:
		// never a valid time
		entry = name[:mark]
		w.time = cmp.Or(name[mark+len("@t="):], "@t=")
	}
	w.at = filepath.Join(w.at, entry)
	w.timeDir = w.at
	w.timeOfEntry = entry != ""
	return true
}

// isLive reports whether a path names a present file. The inode numbers of history have the top
// bit set.
func isLive(path string) bool {
	var st unix.Stat_t
	return unix.Lstat(path, &st) == nil && st.Ino < 1<<63
}

// Within reports whether name is dir or lies below dir. Both paths must be clean and relative.
func Within(name, dir string) bool {
	return dir == "." || name == dir || strings.HasPrefix(name, dir+"/")
}

// CommonAncestor returns the longest path that both a and b are Within.
func CommonAncestor(a, b string) string {
	for !Within(b, a) {
		a = filepath.Dir(a)
	}
	return a
}
