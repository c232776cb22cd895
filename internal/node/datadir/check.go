package datadir

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/nvm"
)

// A running replica has its files open or in memory, so it would notice their loss only at its next
// start. This file finds such damage while the small files can still be rewritten from memory.

// Findings is the result of Storage.CheckFiles.
type Findings struct {
	Rewritten []string // paths of the small files that were damaged, and are intact again
	Log       error    // damage to the log
	Detached  bool     // Log concerns a file that is being written, so the next sync would fail
	Index     error    // damage to the index
}

// listedPerCheck bounds how many segments CheckFiles lists on average, by skipping calls for a long log.
const listedPerCheck = 1000

// CheckFiles looks for files of the replica that have been removed or replaced, which is cheap enough to
// do every second. If verify is set, it also reads all files except the segments, the tables and the
// checkpoint. The error is about files that it could not check or rewrite.
func (s *Storage) CheckFiles(verify bool) (f Findings, err error) {
	s.checking.Lock()
	defer s.checking.Unlock()
	note := func(path string, failed error) {
		err = errors.Join(err, failed)
		if failed == nil && path != "" {
			f.Rewritten = append(f.Rewritten, path)
		}
	}
	damage := func(failed error) error {
		if errors.Is(failed, errs.Corrupt) {
			return failed
		}
		note("", failed)
		return nil
	}
	s.dir.kept.mend(verify, note) // first, because it recreates the directory of a group
	note(s.View.mend(verify))
	note(s.Floor.mend(verify))
	f.Log = s.Log.CheckOpenFiles()
	if f.Log != nil {
		f.Detached = true
	} else {
		s.untilListing--
		if s.untilListing < 0 && s.segments.changed(s.dir.Segments()) || verify {
			_, segments := s.Log.Size()
			f.Log = damage(s.Log.CheckNames())
			s.untilListing = segments / listedPerCheck
		}
	}
	if f.Log == nil {
		note(s.Log.MendWatermark(verify))
	}
	if s.tables.changed(s.dir.Index()) || verify {
		f.Index = damage(s.KV.CheckFiles(verify))
	}
	return f, err
}

// dirChanges avoids the listing of a directory whose entries have not changed.
type dirChanges struct {
	modified time.Time
	settled  bool
}

// changed reports whether the directory may have changed since the previous call. It reports each time
// of modification twice, because a second change within a tick of the kernel's clock keeps that time.
func (c *dirChanges) changed(path string) bool {
	info, err := os.Stat(path)
	if err != nil {
		return true
	}
	same := info.ModTime().Equal(c.modified)
	changed := !same || !c.settled
	c.modified = info.ModTime()
	c.settled = same
	return changed
}

// CheckInPlace fails if the data directory, or the lock file in it, has been removed or replaced. The node
// must then stop: its lock no longer keeps other processes out (ND2).
func (d *Dir) CheckInPlace() error {
	if nvm.CheckPath(filepath.Join(d.Path, control.LockName), d.opened) == nil {
		return nil
	}
	err := errs.New(errs.IO, "data directory %s, or its lock, has been removed or replaced", d.Path)
	return hint.Add(err, "start the node with that directory in place; if it is lost: dfs node replace %d", d.Identity.Node)
}

// isMissing reports whether it is certain that there is no file at the path.
func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// keptFiles holds the contents of the small files of a replica that are written with smallfile.Replace.
type keptFiles struct {
	data   string // the node's data directory
	mu     sync.Mutex
	texts  map[string][]byte // by path
	closed bool              // the data directory is no longer locked
}

func newKeptFiles(data string) *keptFiles { return &keptFiles{data: data, texts: map[string][]byte{}} }

// remember reads those of the named files in dir that exist.
func (k *keptFiles) remember(dir string, names ...string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, name := range names {
		path := filepath.Join(dir, name)
		if text, err := os.ReadFile(path); err == nil {
			k.texts[path] = text
		} else if !errors.Is(err, fs.ErrNotExist) {
			return errs.Wrap(errs.IO, err, "open the replica")
		}
	}
	return nil
}

// replace is smallfile.Replace. It remembers the text unless k is nil.
func (k *keptFiles) replace(path string, text []byte) error {
	if k == nil {
		return smallfile.Replace(path, text)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	err := smallfile.Replace(path, text)
	if err == nil {
		k.texts[path] = text
	}
	return err
}

// mend rewrites the files that are missing or, if verify is set, differ. It reports each with its result.
func (k *keptFiles) mend(verify bool, report func(path string, err error)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, path := range slices.Sorted(maps.Keys(k.texts)) {
		intact := !isMissing(path)
		if !intact && filepath.Base(path) == authorityKeyName {
			continue // the operator may keep it elsewhere
		}
		if intact && verify {
			text, err := os.ReadFile(path)
			intact = err == nil && bytes.Equal(text, k.texts[path])
		}
		if intact {
			continue
		}
		err := makeDirs(k.data, filepath.Dir(path))
		if err == nil {
			err = smallfile.Replace(path, k.texts[path])
		}
		report(path, err)
	}
}

// makeDirs durably creates a directory and its parents below base. It never creates base: a data
// directory that has been moved away must not reappear, least of all with the node's keys.
func makeDirs(base, path string) error {
	parent := filepath.Dir(path)
	if path == filepath.Clean(base) || exists(path) {
		return nil
	}
	if err := makeDirs(base, parent); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return smallfile.SyncDir(parent)
}

// openFile is a small file that stays open, and is written in place.
type openFile struct {
	mu   sync.Mutex
	file *os.File
}

// mendLocked replaces the file with one that holds image() if it has been removed or replaced or, if
// verify is set, its contents are not intact. It returns the path if it has tried to.
func (f *openFile) mendLocked(verify bool, intact func([]byte) bool, image func() []byte) (path string, err error) {
	path = f.file.Name()
	opened, err := f.file.Stat()
	if err != nil {
		return "", err
	}
	ok := nvm.CheckPath(path, opened) == nil
	if ok && verify {
		b := make([]byte, opened.Size())
		_, err := f.file.ReadAt(b, 0)
		ok = err == nil && intact(b)
	}
	if ok {
		return "", nil
	}
	// The new file is open before it gets the name, so that no failure leaves f with an unnamed one.
	replacement, err := os.OpenFile(path+".tmp", os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return path, err
	}
	defer replacement.Close()
	err = smallfile.Replace(path, image())
	if renamed, failed := replacement.Stat(); failed == nil && nvm.CheckPath(path, renamed) == nil {
		err = errors.Join(err, unix.Dup3(int(replacement.Fd()), int(f.file.Fd()), unix.O_CLOEXEC))
	}
	return path, err
}

// Close closes the file.
func (f *openFile) Close() error { return f.file.Close() }
