package cluster

import (
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

var (
	modelSeeds     = flag.Int("model-seeds", 3, "random histories in TestHistoryAgainstModel")
	modelFirstSeed = flag.Int("model-first-seed", 0, "the seed of the first of those")
)

// TestHistoryAgainstModel makes random changes through a node, a client and a confined client of a cluster with
// several groups, and applies each to a model. It then compares dfs diff, dfs log and dfs restore with the model.
func TestHistoryAgainstModel(t *testing.T) {
	c := start(t, "--nodes", "5", "--clients", "1")
	run(t, c.path(1), "mkdir", "home")
	confined, _ := c.mountLimited("--path", "/home")
	for seed := *modelFirstSeed; seed < *modelFirstSeed+*modelSeeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := newScenario(t, seed, c.path(5, "home"), filepath.Join(c.dir, "client1", "home"), confined)
			for range 4 {
				s.change(15)
			}
			for _, name := range s.allPaths() {
				s.checkLog(name)
			}
			for range 4 {
				s.rollBack(s.pick(s.tree()))
				s.change(8)
				s.rollBack("in")
				s.change(8)
			}
			s.rollBackBesideWriter()
			s.undelete(s.pick(s.tree()))
			s.undelete("in")
			s.checkLog("in")
			for _, name := range s.allPaths() {
				s.checkDiff(name)
			}
		})
	}
}

// A file is the model of an inode of any type. The filesystem chooses its number and mtime.
type file struct {
	ino         uint64
	mode, uid   uint32
	xattr, data string // data is the target of a symbolic link
	mtime       int64
}

const modelXattr = "user.model"

func (f file) exists() bool { return f.mode != 0 }
func (f file) kind() uint32 { return f.mode & unix.S_IFMT }
func (f file) isDir() bool  { return f.kind() == unix.S_IFDIR }

// anonymous returns the file without its inode number.
func (f file) anonymous() file {
	f.ino = 0
	return f
}

// significant returns the file without the mtime of a directory, which only reflects its entries.
func (f file) significant() file {
	if f.isDir() {
		f.mtime = 0
	}
	return f
}

// A tree is the model of all files at one moment, by path. Hard links are equal values.
type tree map[string]file

func within(name, top string) bool { return name == top || strings.HasPrefix(name, top+"/") }

func (t tree) paths() []string { return slices.Sorted(maps.Keys(t)) }

// below returns the part of the tree at and below top.
func (t tree) below(top string) tree {
	part := maps.Clone(t)
	maps.DeleteFunc(part, func(name string, _ file) bool { return !within(name, top) })
	return part
}

// cut is like below, and removes that part.
func (t tree) cut(top string) tree {
	defer maps.DeleteFunc(t, func(name string, _ file) bool { return within(name, top) })
	return t.below(top)
}

// graft adds a part whose top is from under the name to.
func (t tree) graft(part tree, from, to string) {
	for name, f := range part {
		t[to+name[len(from):]] = f
	}
}

// names returns the paths of an inode.
func (t tree) names(ino uint64) []string {
	return slices.DeleteFunc(t.paths(), func(name string) bool { return t[name].ino != ino })
}

// follow returns the path in t that corresponds to a path in a later tree. A directory is followed through
// its renames. Anything else, and a directory that did not exist yet, is found by its name.
func (t tree) follow(later tree, name string) string {
	if names := t.names(later[name].ino); later[name].isDir() && len(names) > 0 {
		return names[0]
	} else if name == "." {
		return name
	}
	return path.Join(t.follow(later, path.Dir(name)), path.Base(name))
}

// resolve returns what a command takes a live path to mean in t, or "". The path itself has precedence.
func (t tree) resolve(live tree, name string) string {
	parts := strings.Split(name, "/")
	for i := range parts {
		dir := path.Join(parts[:i+1]...)
		then := t.follow(live, dir)
		if found := then + name[len(dir):]; i == 0 && t[name].exists() {
			return name
		} else if live[dir].isDir() && t[then].isDir() && t[found].exists() {
			return found
		}
	}
	return ""
}

// A step is one change in a scenario, with its result.
type step struct {
	what     string
	mount    int  // the index of the mount that made it
	compound bool // it is a whole command, and the model lacks the states in between
	tree     tree
	at       hlc.Timestamp // a moment between this step and the next
}

// A scenario is a random history in the directories "in" and "out".
type scenario struct {
	t      *testing.T
	rng    *rand.Rand
	mounts []string // the same directory on each mount; the first is that of a node
	// authors has the ID under which each mount first appeared in a log.
	authors []ids.NodeID
	steps   []step
	marks   []int // the steps at which the filesystem was compared with the model
	open    []*openFile
	quotas  bool // the scenario sets some
}

func newScenario(t *testing.T, seed int, mounts ...string) *scenario {
	s := &scenario{t: t, rng: rand.New(rand.NewPCG(uint64(seed), 0)), quotas: seed%2 == 1}
	s.authors = make([]ids.NodeID, len(mounts))
	for _, mount := range mounts {
		s.mounts = append(s.mounts, filepath.Join(mount, fmt.Sprint(seed)))
	}
	t.Cleanup(func() {
		for _, f := range s.open {
			f.close()
		}
		for i := 0; i < len(s.steps) && t.Failed(); i++ {
			t.Logf("step %d on mount %d: %s", i, s.steps[i].mount, s.steps[i].what)
		}
	})
	run(t, "/", "mkdir", "-p", s.mounts[0]+"/in", s.mounts[0]+"/out")
	s.record(step{what: "mkdir in out", compound: true, tree: s.read()})
	return s
}

func (s *scenario) must(err error) {
	if s.t.Helper(); err != nil {
		s.t.Fatal(err)
	}
}

// tree returns the present state of the model.
func (s *scenario) tree() tree { return s.steps[len(s.steps)-1].tree }

// pick returns a random path of a tree, at or below "in".
func (s *scenario) pick(t tree) string {
	names := t.below("in").paths()
	return names[s.rng.IntN(len(names))]
}

// allPaths returns the paths that have ever existed.
func (s *scenario) allPaths() []string {
	all := tree{}
	for _, step := range s.steps {
		maps.Copy(all, step.tree)
	}
	return all.paths()
}

func (s *scenario) anyMount() int { return s.rng.IntN(len(s.mounts)) }

func (s *scenario) target(mount int, name string) mountcall.Target {
	return mountcall.Target{Mount: mountcall.Mount{Dir: s.mounts[mount]}, Path: name}
}

// record adds a step that has just ended.
func (s *scenario) record(step step) {
	var err error
	step.at, err = mountcall.ResolveTime(s.t.Context(), s.target(step.mount, "."), "")
	s.must(err)
	s.steps = append(s.steps, step)
}

// read returns what is in the filesystem.
func (s *scenario) read() tree {
	all, top := tree{}, s.mounts[s.anyMount()]
	s.must(filepath.WalkDir(top, func(full string, _ fs.DirEntry, err error) error {
		if name, ok := strings.CutPrefix(full, top+"/"); ok && err == nil {
			all[name], err = readFile(full)
		}
		return err
	}))
	return all
}

func readFile(name string) (file, error) {
	var st unix.Stat_t
	err := unix.Lstat(name, &st)
	f := file{ino: st.Ino, mode: st.Mode, uid: st.Uid, mtime: st.Mtim.Nano()}
	value := make([]byte, 32)
	if n, err := unix.Lgetxattr(name, modelXattr, value); err == nil {
		f.xattr = string(value[:n])
	}
	switch f.kind() {
	case unix.S_IFLNK:
		f.data, err = os.Readlink(name)
	case unix.S_IFREG:
		value, err = os.ReadFile(name)
		f.data = string(value)
	}
	return f, err
}

// expect ends the test unless two trees are equal in what view returns of each file.
func (s *scenario) expect(what string, got, want tree, view func(file) file) {
	s.t.Helper()
	for _, name := range slices.Concat(got.paths(), want.paths()) {
		if view(got[name]) != view(want[name]) {
			s.t.Fatalf("%s: %s is %+v, want %+v", what, name, got[name], want[name])
		}
	}
}
