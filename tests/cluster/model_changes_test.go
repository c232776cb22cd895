package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
)

const (
	elfMagic     = "\x7fELF"
	maxOpenFiles = 6
)

// An openFile is a regular file that a program keeps open and mapped, whatever becomes of its names.
type openFile struct {
	*os.File
	mount   int
	mapping []byte
	model   file
}

func (f *openFile) close() {
	_ = unix.Munmap(f.mapping)
	_ = f.Close()
}

// change makes random changes, and then compares the filesystem with the model.
func (s *scenario) change(count int) {
	// The suites in tests/posix check when these are due.
	refusals := []error{
		errSkipped, unix.ENOENT, unix.EEXIST, unix.EISDIR, unix.ENOTDIR, unix.ENOTEMPTY, unix.EINVAL, unix.EPERM,
		unix.EXDEV, unix.EDQUOT,
	}
	for count > 0 {
		c := &change{s: s, step: step{mount: s.anyMount(), tree: maps.Clone(s.tree())}, a: s.newPath(), b: s.newPath()}
		kind := changeKinds[s.rng.IntN(len(changeKinds))]
		if err := kind.do(c); err == nil {
			c.what = fmt.Sprint(kind.name, " ", c.a, " ", c.b)
			s.record(c.step)
			count--
		} else if !slices.ContainsFunc(refusals, func(e error) bool { return errors.Is(err, e) }) {
			s.t.Fatalf("%s %s %s: %v", kind.name, c.a, c.b, err)
		}
	}
	got, last := s.read(), len(s.steps)-1
	s.expect("after the changes", got, s.tree(), file.significant)
	s.steps[last].tree, s.marks = got, append(s.marks, last) // with the times of the directories
	s.checkOpenFiles()
}

// newPath returns a random name in a directory that exists. There are few, so that they are used again.
func (s *scenario) newPath() string {
	name := []string{"in", "in", "in", "out"}[s.rng.IntN(4)]
	for depth := 1; ; depth++ {
		name = path.Join(name, string(rune('a'+s.rng.IntN(3))))
		if !s.tree()[name].isDir() || depth == 3 || s.rng.IntN(4) == 0 {
			return name
		}
	}
}

// checkOpenFiles compares what programs see in their open and mapped files with the model.
func (s *scenario) checkOpenFiles() {
	for _, f := range s.open {
		// Only a lock brings a mapping up to date with other machines.
		s.must(cmp.Or(unix.Flock(int(f.Fd()), unix.LOCK_SH), unix.Flock(int(f.Fd()), unix.LOCK_UN)))
		data, err := io.ReadAll(io.NewSectionReader(f, 0, math.MaxInt32))
		if want := f.model.data; err != nil || string(data) != want || string(f.mapping[:len(want)]) != want {
			s.t.Fatalf("the file that was opened as %s has %q, want %q, also in its mapping: %v", f.Name(), data, want, err)
		}
	}
}

// A change is a step in the making. Each kind changes both the filesystem and the model, at the path a or from
// a to b. After an error the step is discarded.
type change struct {
	step
	s    *scenario
	a, b string
}

var errSkipped = errors.New("the change does not apply to this file")

// changeKinds has the more important kinds twice.
var changeKinds = []struct {
	name string
	do   func(*change) error
}{
	{"mkdir", (*change).mkdir}, {"mkdir", (*change).mkdir}, {"symlink", (*change).symlink},
	{"write", (*change).write}, {"write", (*change).write}, {"truncate", (*change).truncate},
	{"rename", (*change).rename}, {"rename", (*change).rename}, {"exchange", (*change).exchange},
	{"link", (*change).link}, {"link", (*change).link}, {"remove", (*change).remove},
	{"attribute", (*change).attribute}, {"quota", (*change).quota},
	{"open", (*change).openFile}, {"write to open file", (*change).writeOpenFile},
}

func (c *change) full(name string) string { return path.Join(c.s.mounts[c.mount], name) }

// text returns contents that no other step has written. Some look like a shared library.
func (c *change) text() string {
	return fmt.Sprint([]string{"text", "text", elfMagic}[c.s.rng.IntN(3)], len(c.s.steps))
}

// put gives the file at a the state f, unless the system call that did so has failed.
func (c *change) put(f file, err error) error {
	if err == nil {
		var st unix.Stat_t
		c.s.must(unix.Lstat(c.full(c.a), &st))
		f.ino, f.mtime = cmp.Or(f.ino, st.Ino), st.Mtim.Nano()
		c.tree[c.a] = f
		c.update(f)
	}
	return err
}

// update changes an inode under all of its names and descriptors.
func (c *change) update(f file) {
	for _, name := range c.tree.names(f.ino) {
		c.tree[name] = f
	}
	for _, open := range c.s.open {
		if open.model.ino == f.ino {
			open.model = f
		}
	}
}

func (c *change) mkdir() error {
	return c.put(file{mode: unix.S_IFDIR | 0o700}, os.Mkdir(c.full(c.a), 0o700))
}

func (c *change) symlink() error {
	f := file{mode: unix.S_IFLNK | 0o777, data: "/missing/" + c.text()}
	return c.put(f, os.Symlink(f.data, c.full(c.a)))
}

func (c *change) write() error {
	f := cmp.Or(c.tree[c.a], file{mode: unix.S_IFREG | 0o600})
	f.data = c.text()
	return c.put(f, os.WriteFile(c.full(c.a), []byte(f.data), 0o600))
}

func (c *change) truncate() error {
	f := c.tree[c.a]
	f.data = (f.data + "\x00\x00")[:c.s.rng.IntN(len(f.data)+3)]
	return c.put(f, os.Truncate(c.full(c.a), int64(len(f.data))))
}

func (c *change) rename() error {
	if c.tree[c.a].ino == c.tree[c.b].ino {
		return errSkipped
	}
	c.tree.graft(c.tree.cut(c.a), c.a, c.b)
	return unix.Rename(c.full(c.a), c.full(c.b))
}

func (c *change) exchange() error {
	if c.tree[c.a].ino == c.tree[c.b].ino {
		return errSkipped
	}
	a, b := c.tree.cut(c.a), c.tree.cut(c.b)
	c.tree.graft(a, c.a, c.b)
	c.tree.graft(b, c.b, c.a)
	return unix.Renameat2(unix.AT_FDCWD, c.full(c.a), unix.AT_FDCWD, c.full(c.b), unix.RENAME_EXCHANGE)
}

func (c *change) link() error {
	c.tree[c.b] = c.tree[c.a]
	return os.Link(c.full(c.a), c.full(c.b))
}

func (c *change) remove() error {
	delete(c.tree, c.a)
	return os.Remove(c.full(c.a))
}

func (c *change) attribute() error {
	switch f, name := c.tree[c.a], c.full(c.a); c.s.rng.IntN(4) {
	case 0:
		f.mode ^= 1 << c.s.rng.IntN(6)
		return c.put(f, unix.Chmod(name, f.mode&0o777))
	case 1:
		f.uid++
		return c.put(f, os.Lchown(name, int(f.uid), -1))
	case 2:
		f.xattr = c.text()
		return c.put(f, unix.Lsetxattr(name, modelXattr, []byte(f.xattr), 0))
	default:
		return c.put(f, unix.Lutimes(name, []unix.Timeval{{}, {Sec: int64(len(c.s.steps))}}))
	}
}

// quota limits a directory to about the number of files that it has.
func (c *change) quota() error {
	if !c.tree[c.a].isDir() || !c.s.quotas {
		return errSkipped
	}
	files := uint64(len(c.tree.below(c.a)) + c.s.rng.IntN(3))
	_, err := history.SetQuota(c.s.t.Context(), c.s.target(0, c.a), mountcall.SetQuotaRequest{Files: &files})
	return err
}

func (c *change) openFile() (err error) {
	f := &openFile{mount: c.mount, model: c.tree[c.a]}
	if f.File, err = os.OpenFile(c.full(c.a), os.O_RDWR, 0); err != nil {
		return err
	}
	f.mapping, err = unix.Mmap(int(f.Fd()), 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	c.s.must(err)
	c.s.open = append(c.s.open, f)
	if len(c.s.open) > maxOpenFiles {
		c.s.open[0].close()
		c.s.open = c.s.open[1:]
	}
	return nil
}

// writeOpenFile appends to an open file, or changes its last byte through the mapping.
func (c *change) writeOpenFile() error {
	if len(c.s.open) == 0 || c.s.rng.IntN(2) == 0 {
		return errSkipped
	}
	open := c.s.open[c.s.rng.IntN(len(c.s.open))]
	f, fd, size := open.model, int(open.Fd()), len(open.model.data)
	c.mount, c.a, c.b = open.mount, fmt.Sprint(c.tree.names(f.ino)), ""
	c.s.must(unix.Flock(fd, unix.LOCK_EX))
	if size > 0 && c.s.rng.IntN(2) == 0 {
		open.mapping[size-1]++
		f.data = f.data[:size-1] + string([]byte{f.data[size-1] + 1})
	} else {
		f.data += "+"
		_, err := open.WriteAt([]byte("+"), int64(size))
		c.s.must(err)
	}
	var st unix.Stat_t
	c.s.must(cmp.Or(open.Sync(), unix.Flock(fd, unix.LOCK_UN), unix.Fstat(fd, &st)))
	f.mtime = st.Mtim.Nano()
	c.update(f)
	return nil
}
