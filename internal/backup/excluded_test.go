package backup

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A forest changes a tree with excluded directories, and remembers what a backup must have of each moment.
type forest struct {
	*model
	excluded map[ids.Ino]bool
	times    []hlc.Timestamp
	trees    []map[string]string // for each of times, the contents by path
}

func newForest(m *model) *forest { return &forest{model: m, excluded: map[ids.Ino]bool{}} }

// walk calls fn for the present entries below a directory, except below those in skip.
func (c *cluster) walk(dir ids.Ino, prefix string, skip map[ids.Ino]bool, fn func(string, namespace.Entry, bool)) {
	var entries []namespace.Entry
	namespace.List(c.latest(ids.Namespace), dir, "", func(name string, ino ids.Ino, _ namespace.Type) bool {
		entries = append(entries, namespace.Entry{Dir: dir, Name: name, Ino: ino})
		return true
	})
	for _, e := range entries {
		inode, _ := namespace.Stat(c.latest(ids.Namespace), e.Ino)
		fn(prefix+e.Name, e, inode.IsDir())
		if !skip[e.Ino] {
			c.walk(e.Ino, prefix+e.Name+"/", skip, fn)
		}
	}
}

// tree returns the present contents by path. Those of a directory are empty.
func (c *cluster) tree(skip map[ids.Ino]bool) map[string]string {
	tree := map[string]string{}
	c.walk(ids.RootIno, "", skip, func(path string, e namespace.Entry, _ bool) {
		data, err := c.read(e.Ino, hlc.Latest)
		c.must(err)
		tree[path] = string(data)
	})
	return tree
}

func (f *forest) note(at hlc.Timestamp) {
	f.times = append(f.times, at)
	f.trees = append(f.trees, f.tree(f.excluded))
}

// attempt applies an operation that may fail.
func (f *forest) attempt(op namespace.Op) { f.note(f.try(ids.Namespace, op.Encode(), nil).Timestamp) }

func (f *forest) newName() string {
	f.names++
	return fmt.Sprint("n", f.names)
}

func (f *forest) add(dir ids.Ino, t namespace.Type) namespace.Entry {
	e := namespace.Entry{Dir: dir, Name: f.newName()}
	f.attempt(namespace.Create{Parent: dir, Name: e.Name, Mode: t.Mode() | 0o755})
	e.Ino, _, _ = namespace.Lookup(f.latest(ids.Namespace), dir, e.Name)
	return e
}

func (f *forest) addFile(dir ids.Ino, size int) namespace.Entry {
	e := f.add(dir, namespace.Regular)
	f.overwrite(e.Ino, 0, size)
	return e
}

func (f *forest) overwrite(ino ids.Ino, off int64, size int) {
	f.note(f.submitWrite(contents.Write{Ino: ino, Off: off}, f.random(size)).Timestamp)
}

func (f *forest) rename(e namespace.Entry, to ids.Ino) {
	f.attempt(namespace.Rename{OldParent: e.Dir, OldName: e.Name, NewParent: to, NewName: f.newName()})
}

// share copies a file over another if one group has both.
func (f *forest) share(from, to ids.Ino) {
	time.Sleep(time.Millisecond)
	attr, _ := contents.Stat(f.latest(shardOf(from)), from)
	if from != to && f.owner(shardOf(from)) == f.owner(shardOf(to)) {
		op := contents.Clone{Src: from, Dst: to, Len: attr.Size, From: contents.Source{Shard: shardOf(from), Checked: now()}}
		f.note(f.submitClone(op).Timestamp)
	}
}

func (f *forest) toggle(dir ids.Ino) {
	f.excluded[dir] = !f.excluded[dir]
	f.note(f.do(namespace.SetExcluded{Dir: dir, Excluded: f.excluded[dir]}).Timestamp)
}

func (f *forest) compare(what string, at hlc.Timestamp, got map[string]string) {
	f.Helper()
	i, _ := slices.BinarySearch(f.times, at+1)
	if want := f.trees[i-1]; !maps.Equal(got, want) {
		f.Fatalf("%s at %v differs: it has %q, want %q", what, at, slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(want)))
	}
}

// checkGet checks that an extraction has exactly the included files.
func (f *forest) checkGet(at hlc.Timestamp) {
	f.Helper()
	im, err := open(f.store).Load(f.Context(), at)
	f.must(err)
	defer im.Close()
	dir := f.TempDir()
	result, err := im.Extract(f.Context(), "/", dir)
	if err != nil || len(result.Damage)+len(result.LostFiles) > 0 {
		f.Fatalf("the extraction at %v: %+v, %v", at, result, err)
	}
	got := map[string]string{}
	f.must(fs.WalkDir(os.DirFS(dir), ".", func(path string, _ fs.DirEntry, err error) error {
		data, _ := os.ReadFile(dir + "/" + path)
		got[path] = string(data)
		return err
	}))
	delete(got, ".")
	f.compare("the extraction", at, got)
}

// checkRestore is like checkGet, and also verifies the backup.
func (f *forest) checkRestore(at hlc.Timestamp) (_ *cluster, leftOut []string) {
	f.Helper()
	if v, err := open(f.store).Verify(f.Context(), 0, 0); err != nil || len(v.Problems) > 0 {
		f.Fatalf("Verify: %+v, %v", v, err)
	}
	c, result, err := restore(f.T, open(f.store), at, 1)
	if err != nil || len(result.Damage)+len(result.LostFiles)+result.LostHistory > 0 {
		f.Fatalf("the restore to %v: %+v, %v", at, result, err)
	}
	f.compare("the restore", at, c.tree(nil))
	return c, result.LeftOut
}

// BS1: each round uploads exactly the files that have come to have a name outside.
func TestExcludedDirectory(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		const size = 20_000
		m.move(1, 2) // so that all files can share data
		f := newForest(m)
		scratch := f.add(ids.RootIno, namespace.Directory)
		job := f.add(scratch.Ino, namespace.Directory)
		f.addFile(f.add(job.Ino, namespace.Directory).Ino, size)
		moved := f.addFile(scratch.Ino, size)
		linked := f.addFile(scratch.Ino, size)
		copied := f.addFile(scratch.Ino, size)
		outside := f.addFile(ids.RootIno, size)
		f.toggle(scratch.Ino)
		f.pass(time.Second)
		f.startBackup(settings)
		uploaded := 0
		expect := func(what string, files int) {
			t.Helper()
			f.checkGet(f.sync(false).Latest)
			if got := (f.store.size("/data/") - uploaded) / size; got != files {
				t.Fatalf("%s has uploaded %d files, want %d", what, got, files)
			}
			uploaded = f.store.size("/data/")
		}
		expect("the full backup", 1)

		stays := f.addFile(scratch.Ino, size)
		f.attempt(namespace.SetFlags{Ino: stays.Ino, Flags: namespace.Immutable})
		f.rename(scratch, f.add(ids.RootIno, namespace.Directory).Ino)
		f.share(outside.Ino, f.add(ids.RootIno, namespace.Regular).Ino)
		f.rename(outside, ids.RootIno)
		expect("a change on either side", 0)
		f.rename(moved, ids.RootIno)
		f.rename(job, ids.RootIno)
		expect("a move out", 2)
		f.attempt(namespace.Link{Ino: linked.Ino, Parent: ids.RootIno, Name: "link"})
		expect("a link", 1)
		f.share(copied.Ino, outside.Ino)
		expect("a copy", 1)

		enters := f.addFile(ids.RootIno, size)
		before := f.times[len(f.times)-1]
		f.rename(enters, scratch.Ino)
		f.overwrite(enters.Ino, 0, size)
		expect("a move in", 1)
		f.checkGet(before)

		c, leftOut := f.checkRestore(f.status().Latest)
		listed, err := f.shippers[2].Excluded(t.Context())
		if err != nil || len(listed) != 1 || !slices.Equal(leftOut, listed) {
			t.Errorf("the restore has left out %q, and the cluster lists %q (%v)", leftOut, listed, err)
		}
		if _, err := c.read(stays.Ino, before); errs.KindOf(err) != errs.IO {
			t.Errorf("reading a file that was left out, in the restored history: %v", err)
		}

		f.toggle(scratch.Ino)
		expect("the inclusion", 4) // copied, stays, and two versions of enters
		f.toggle(scratch.Ino)
		expect("another exclusion", 0)
	})
}

// BS1: files enter an excluded directory after the cut, and their old names are collected before a slow run asks for them.
func TestSlowRoundKeepsItsNames(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprint("restarts=", restarts), func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				m.move(2, 1, 3)
				m.partBytes = 200
				f := newForest(m)
				scratch := f.add(ids.RootIno, namespace.Directory)
				f.toggle(scratch.Ino)
				var files []namespace.Entry
				for range 6 {
					files = append(files, f.addFile(ids.RootIno, 100))
				}
				f.startBackup(settings)
				first := f.sync(false).Latest
				for _, e := range files {
					f.overwrite(e.Ino, 0, 100)
				}
				f.store.allow(0) // the run of the namespace has nothing to upload, and ends
				_, err := f.shippers[1].Sync(t.Context(), false)
				f.must(err)
				f.pass(time.Second)
				moved := now()
				for _, e := range files {
					f.rename(e, scratch.Ino)
				}
				if restarts {
					f.restart(1)
				}
				f.thin()
				f.collect()
				f.store.allow(-1)
				f.pass(5 * time.Second)
				cut := f.status().Latest
				f.checkGet(cut)
				if cut == first || cut > moved != restarts {
					t.Errorf("the cut after %v is %v, and the files have moved at %v", first, cut, moved)
				}
			})
		})
	}
}

// An excluded directory is no excuse for the missing data of another file, even if only a snapshot has that file.
func TestExclusionHidesNoLoss(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		f := newForest(m)
		f.toggle(f.add(ids.RootIno, namespace.Directory).Ino)
		name := m.createInShard(3)
		m.write(name, 0, m.random(originalSize))
		m.misplace(3) // so the backup does not get the data
		m.do(retain.Snapshot{Name: "kept"})
		m.remove(name)
		m.pass(time.Second)
		m.thin()
		m.collect()
		m.startBackup(settings)
		m.sync(false)
		v, err := open(m.store).Verify(t.Context(), 0, 0)
		m.must(err)
		_, result, err := restore(t, open(m.store), 0)
		m.must(err)
		if len(v.Problems) != 1 || result.LostHistory != 1 {
			t.Errorf("Verify has found %q, and the restore %+v", v.Problems, result)
		}
	})
}

// grow makes one random change.
func (f *forest) grow(discards bool) {
	dirs := []namespace.Entry{{Ino: ids.RootIno}}
	var files []namespace.Entry
	f.walk(ids.RootIno, "", nil, func(_ string, e namespace.Entry, isDir bool) {
		if isDir {
			dirs = append(dirs, e)
		} else {
			files = append(files, e)
		}
	})
	pick := func(all []namespace.Entry) namespace.Entry { return all[f.rng.IntN(len(all))] }
	switch n := f.rng.IntN(22); {
	case len(dirs) < 5:
		f.add(pick(dirs).Ino, namespace.Directory)
	case len(files) < 4 || n < 2:
		f.addFile(pick(dirs).Ino, 1+f.rng.IntN(2000))
	case n < 6:
		f.overwrite(pick(files).Ino, f.rng.Int64N(2000), 1+f.rng.IntN(500))
	case n < 9:
		f.rename(pick(files), pick(dirs).Ino)
	case n < 11:
		f.rename(pick(dirs[1:]), pick(dirs).Ino)
	case n < 12:
		f.attempt(namespace.Link{Ino: pick(files).Ino, Parent: pick(dirs).Ino, Name: f.newName()})
	case n < 14:
		e := pick(files)
		f.attempt(namespace.Unlink{Parent: e.Dir, Name: e.Name})
	case n < 18:
		f.share(pick(files).Ino, pick(files).Ino)
	case n < 20:
		f.toggle(pick(dirs[1:]).Ino)
	case n < 21 && discards:
		f.thin()
		f.collect()
	case discards:
		horizon := retain.InodeHorizon{Ino: pick(append(dirs, files...)).Ino,
			Horizon: retain.Horizon{Before: now(), Stable: now()}}
		f.do(retain.Expire{Cutoff: now(), Inodes: []retain.InodeHorizon{horizon}})
		f.collect()
	}
}

// BS1 holds while files and trees cross the borders of excluded directories, under the faults of TestRandomHistories.
func TestRandomExclusions(t *testing.T) {
	for seed := range uint64(*seeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testRandomExclusions(t, seed) })
		})
	}
}

func testRandomExclusions(t *testing.T, seed uint64) {
	f := newForest(newModel(newCluster(t, 2), seed))
	f.partBytes = []int{400, 2000, 0}[seed%3]
	f.stripes = stripes(seed)
	discards := seed%2 == 0
	for range 30 {
		f.grow(discards)
	}
	f.startBackup(settings)
	var moments []hlc.Timestamp
	for range 30 {
		for range f.rng.IntN(8) {
			f.grow(discards)
		}
		f.disturb()
		if b := f.status(); b.Latest != 0 {
			moments = append(moments, b.Latest)
			if last := f.times[len(f.times)-1]; !discards && last < b.Latest {
				moments = append(moments, max(b.Chain, f.times[len(f.times)-4]))
			}
		}
	}
	f.store.setDown(false)
	f.store.allow(-1)
	final := f.sync(false).Latest
	moments = append(moments, final)
	for _, at := range slices.Compact(slices.Sorted(slices.Values(moments))) {
		f.checkGet(at)
	}
	f.checkRestore(moments[f.rng.IntN(len(moments))])
}

// No reader pretends to have the files of an excluded directory: not the list of snapshots, a mount, or an extraction.
func TestExcludedFilesAreNotOffered(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		f := newForest(m)
		scratch := f.add(ids.RootIno, namespace.Directory)
		file := f.addFile(scratch.Ino, 100)
		f.do(retain.Snapshot{Dir: scratch.Ino, Name: "inside"})
		f.do(retain.Snapshot{Name: "all"})
		f.toggle(scratch.Ino)
		f.pass(time.Second)
		f.startBackup(settings)
		f.sync(false)

		snapshots, err := open(f.store).Snapshots(t.Context())
		if err != nil || len(snapshots) != 2 || !snapshots[0].LeftOut || snapshots[1].LeftOut {
			t.Errorf("the snapshots are %+v, %v", snapshots, err)
		}
		im, err := open(f.store).Load(t.Context(), 0)
		f.must(err)
		defer im.Close()
		if _, err := im.Extract(t.Context(), scratch.Name, t.TempDir()); errs.KindOf(err) != errs.NotFound {
			t.Errorf("extracting the directory: %v", err)
		}
		view, err := im.View(t.Context())
		f.must(err)
		defer view.Close()
		_, err = view.ReadFile(t.Context(), file.Ino, view.At, 0, make([]byte, 100))
		if errs.KindOf(err) != errs.Lost || !strings.Contains(err.Error(), "dfs backup exclude") {
			t.Errorf("reading the file: %v", err)
		}
	})
}
