package posix

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

var coherenceFlag = flag.Int("coherence", 2_000, "number of changes that TestCoherence verifies")

// A change on one mount is visible to the next call on another mount that has the old state cached.
func TestCoherence(t *testing.T) {
	w := newWorkspace(t, true)
	var dirs []string
	for n := range mounts {
		dirs = append(dirs, filepath.Join(cluster.mount(n), w.dir))
	}
	began := time.Now()
	got := w.at(0, root).call(0, request{Op: "coherence", Path: strings.Join(dirs, "\n"), A: int64(*coherenceFlag)})
	if len(got.Data) > 0 {
		t.Fatal(string(got.Data))
	}
	t.Logf("verified %d changes in %v", *coherenceFlag, time.Since(began).Round(time.Millisecond))
}

// probe changes a file on one mount and observes it on another.
type probe struct {
	from, to string // test directory on the writing and the observing mount
	name     string
	text     []byte
	cached   *os.File // open on the observing mount, with pages cached
	mapping  []byte   // lazily created mapping of the cached file
	round    int
}

// checks pairs each change with a test of its visibility. Each entry builds on the previous one.
var checks = []struct {
	what   string
	change func(s *probe) error
	seen   func(s *probe) error
}{
	{"create, by stat", func(s *probe) error { return os.WriteFile(s.path(s.from), nil, 0o644) }, (*probe).exists},
	{"write and close, by read", (*probe).rewrite, (*probe).checkContents},
	{"write and close, by read of a frequently read descriptor", func(s *probe) error {
		for range 3 { // repeated reads earn the kernel an attribute warranty
			if err := s.checkCached(); err != nil {
				return err
			}
		}
		return s.rewrite()
	}, (*probe).checkCached},
	{"write and close, by a mapping under a lock", func(s *probe) error {
		if err := s.checkMapping(); err != nil {
			return err
		}
		return s.rewrite()
	}, func(s *probe) error {
		lock := unix.Flock_t{Type: unix.F_RDLCK}
		if err := unix.FcntlFlock(s.cached.Fd(), unix.F_SETLK, &lock); err != nil {
			return err
		}
		err := s.checkMapping()
		lock.Type = unix.F_UNLCK
		return errors.Join(err, unix.FcntlFlock(s.cached.Fd(), unix.F_SETLK, &lock), unix.Munmap(s.mapping))
	}},
	{"write and close, by stat", func(s *probe) error {
		s.text = append(s.text, 'x')
		return os.WriteFile(s.path(s.from), s.text, 0)
	}, func(s *probe) error {
		st, err := os.Stat(s.path(s.to))
		if err == nil && st.Size() != int64(len(s.text)) {
			err = fmt.Errorf("size %d, want %d", st.Size(), len(s.text))
		}
		return err
	}},
	{"chmod, by stat", func(s *probe) error {
		return unix.Chmod(s.path(s.from), uint32(0o600+s.round%64))
	}, func(s *probe) error {
		st, err := os.Stat(s.path(s.to))
		if err == nil && int(st.Mode()) != 0o600+s.round%64 {
			err = fmt.Errorf("mode %o", st.Mode())
		}
		return err
	}},
	{"setxattr, by getxattr", func(s *probe) error {
		return unix.Setxattr(s.path(s.from), "user.round", fmt.Append(nil, s.round), 0)
	}, func(s *probe) error {
		buf := make([]byte, 100)
		n, err := unix.Getxattr(s.path(s.to), "user.round", buf)
		if err == nil && string(buf[:n]) != fmt.Sprint(s.round) {
			err = fmt.Errorf("value %q", buf[:n])
		}
		return err
	}},
	{"truncate, by read", func(s *probe) error {
		s.text = s.text[:3]
		return os.Truncate(s.path(s.from), 3)
	}, (*probe).checkContents},
	{"rename, by open of the new name", func(s *probe) error {
		return os.Rename(s.path(s.from), s.path(s.from)+"2")
	}, func(s *probe) error {
		f, err := os.Open(s.path(s.to) + "2")
		if err == nil {
			err = f.Close()
		}
		return err
	}},
	{"rename, by stat of the old name", func(s *probe) error {
		return os.Rename(s.path(s.from)+"2", s.path(s.from)+"3")
	}, func(s *probe) error {
		if _, err := os.Stat(s.path(s.to) + "2"); !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("stat old name: %v, want ENOENT", err)
		}
		return nil
	}},
	{"unlink, by readdir", func(s *probe) error {
		return os.Remove(s.path(s.from) + "3")
	}, func(s *probe) error { return s.listed(s.name+"3", false) }},
	{"mkdir, by readdir", func(s *probe) error {
		return os.Mkdir(s.path(s.from), 0o755)
	}, func(s *probe) error { return s.listed(s.name, true) }},
	{"create below, by stat", func(s *probe) error {
		return os.WriteFile(filepath.Join(s.path(s.from), "f"), nil, 0o644)
	}, func(s *probe) error {
		for range 10 { // repeated lookups let the kernel cache the name
			if _, err := os.Stat(filepath.Join(s.path(s.to), "f")); err != nil {
				return err
			}
		}
		return nil
	}},
	{"rename of a directory in use, by stat below the old name", func(s *probe) error {
		return os.Rename(s.path(s.from), s.path(s.from)+"2")
	}, func(s *probe) error {
		if _, err := os.Stat(filepath.Join(s.path(s.to), "f")); !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("stat below old name: %v, want ENOENT", err)
		}
		return os.Rename(s.path(s.to)+"2", s.path(s.to))
	}},
	{"removal of a tree, by stat", func(s *probe) error { return os.RemoveAll(s.path(s.from)) }, func(s *probe) error {
		if _, err := os.Stat(filepath.Join(s.path(s.to), "f")); !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("stat in removed tree: %v, want ENOENT", err)
		}
		return nil
	}},
}

func (s *probe) path(dir string) string { return filepath.Join(dir, s.name) }

func (s *probe) exists() error { _, err := os.Stat(s.path(s.to)); return err }

// rewrite overwrites the file without changing its length, so the size cannot reveal the change.
func (s *probe) rewrite() error {
	s.text = fmt.Appendf(nil, "contents of round %08d", s.round)
	s.round++
	f, err := os.OpenFile(s.path(s.from), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(s.text, 0)
	return errors.Join(err, f.Close())
}

func (s *probe) checkContents() error {
	got, err := os.ReadFile(s.path(s.to))
	if err == nil && !bytes.Equal(got, s.text) {
		err = fmt.Errorf("%q, want %q", got, s.text)
	}
	return err
}

func (s *probe) checkCached() error {
	got := make([]byte, len(s.text))
	_, err := s.cached.ReadAt(got, 0)
	if err == nil && !bytes.Equal(got, s.text) {
		err = fmt.Errorf("%q, want %q", got, s.text)
	}
	return err
}

// checkMapping verifies the contents through the mapping, avoiding any system call that would
// revalidate the page cache.
func (s *probe) checkMapping() (err error) {
	if s.mapping == nil {
		if s.mapping, err = unix.Mmap(int(s.cached.Fd()), 0, len(s.text), unix.PROT_READ, unix.MAP_SHARED); err != nil {
			return err
		}
	}
	if !bytes.Equal(s.mapping, s.text) {
		err = fmt.Errorf("%q, want %q", s.mapping, s.text)
	}
	return err
}

func (s *probe) listed(name string, want bool) error {
	entries, err := os.ReadDir(s.to)
	has := slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() == name })
	if err == nil && has != want {
		err = fmt.Errorf("listed: %v", has)
	}
	return err
}

// coherence runs checks on rotating pairs of mounts until it has verified at least the given number
// of changes.
func coherence(dirs []string, changes int) error {
	for round := 0; changes > 0; round++ {
		s := &probe{
			from: dirs[round%mounts], to: dirs[(round+1+round/mounts%2)%mounts], name: fmt.Sprint("n", round%7),
			round: 10 * round,
		}
		for _, c := range checks {
			if err := c.change(s); err != nil {
				return fmt.Errorf("%s: make change in round %d: %w", c.what, round, err)
			}
			if err := c.seen(s); err != nil {
				return fmt.Errorf("%s: in round %d: %w", c.what, round, err)
			}
			changes--
			switch c.what {
			case "write and close, by read":
				var err error
				if s.cached, err = os.Open(s.path(s.to)); err != nil {
					return err
				}
				if err := s.checkCached(); err != nil {
					return fmt.Errorf("read open file: %w", err)
				}
			case "unlink, by readdir":
				s.cached.Close()
			}
		}
	}
	return nil
}
