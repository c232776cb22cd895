package purge

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/tests/testenv"
)

// A thinnedTree is a random history of names, of which a budget has discarded random parts.
type thinnedTree struct {
	*tree
	rng   *rand.Rand
	paths map[hlc.Timestamp]map[string]ids.Ino // the whole tree at each timestamp
	isDir map[ids.Ino]bool                     // for all inodes
}

func newThinnedTree(t *testing.T, rng *rand.Rand) *thinnedTree {
	tr := &thinnedTree{newTree(t), rng, map[hlc.Timestamp]map[string]ids.Ino{}, map[ids.Ino]bool{root: true}}
	tr.record()
	for range 80 {
		tr.step()
		tr.record()
	}
	return tr
}

func (t *thinnedTree) record() {
	paths := map[string]ids.Ino{".": root}
	for dirs := []string{"."}; len(dirs) > 0; dirs = dirs[1:] {
		add := func(name string, ino ids.Ino, typ namespace.Type) bool {
			paths[path.Join(dirs[0], name)] = ino
			t.isDir[ino] = typ == namespace.Directory
			if t.isDir[ino] {
				dirs = append(dirs, path.Join(dirs[0], name))
			}
			return true
		}
		namespace.List(t.x.At(ids.Namespace, t.now), paths[dirs[0]], "", add)
	}
	for at := t.now; at > 0 && t.paths[at] == nil; at-- {
		t.paths[at] = paths
	}
}

func (t *thinnedTree) anyPath(at hlc.Timestamp) string {
	return slices.Sorted(maps.Keys(t.paths[at]))[t.rng.IntN(len(t.paths[at]))]
}

// step makes a call, which may fail, or discards history.
func (t *thinnedTree) step() {
	now := t.paths[t.now]
	source := t.anyPath(t.now)
	from := now[path.Dir(source)]
	to := now[t.anyPath(t.now)]
	if !t.isDir[to] {
		to = root
	}
	name := []string{"a", "b", "c"}[t.rng.IntN(3)]
	switch n := t.rng.IntN(20); {
	case n < 3:
		t.try(namespace.Create{Parent: to, Name: name, Mode: namespace.Regular.Mode()})
	case n < 6:
		t.try(namespace.Create{Parent: to, Name: name, Mode: namespace.Directory.Mode()})
	case n < 12 && !(t.isDir[now[source]] && t.hasHad(now[source], to, name)): // see PG2
		t.try(namespace.Rename{OldParent: from, OldName: path.Base(source), NewParent: to, NewName: name})
	case n < 13:
		t.try(namespace.Link{Ino: now[source], Parent: to, Name: name})
	case n < 15 && t.isDir[now[source]]:
		t.try(namespace.Rmdir{Parent: from, Name: path.Base(source)})
	case n < 15:
		t.try(namespace.Unlink{Parent: from, Name: path.Base(source)})
	case n < 16 && t.rng.IntN(4) == 0:
		t.try(retain.Snapshot{Dir: root, Name: name})
	default:
		t.thin()
	}
	t.record()
	var orphans []ids.Ino
	namespace.Orphans(t.x.At(ids.Namespace, t.now), 0, func(ino ids.Ino, _ namespace.Orphan) bool {
		orphans = append(orphans, ino)
		return true
	})
	if len(orphans) > 0 {
		t.do(namespace.Reap{Inos: orphans})
		t.do(namespace.Dropped{Inos: orphans})
	}
}

func (t *thinnedTree) thin() {
	ino := slices.Sorted(maps.Keys(t.isDir))[t.rng.IntN(len(t.isDir))]
	before := t.now - hlc.Timestamp(t.rng.IntN(10))
	if before <= retain.HorizonOf(t.x.At(ids.Namespace, t.now), ino).Before {
		return
	}
	horizon := namespace.NextHorizon(t.x, ino, before)
	if t.rng.IntN(2) == 0 && namespace.Deleted(t.x.At(ids.Namespace, t.now), ino) {
		horizon = retain.Erased
	}
	t.trim(retain.InodeHorizon{Ino: ino, Horizon: horizon})
}

// hasHad reports whether an inode has ever had an entry.
func (t *thinnedTree) hasHad(ino, dir ids.Ino, name string) bool {
	return slices.ContainsFunc(entriesOf(t.whole, ino), func(e namespace.Entry) bool { return e.Dir == dir && e.Name == name })
}

// log describes the history and a plan.
func (t *thinnedTree) log(p *plan) {
	for at := hlc.Timestamp(1); at <= t.now; at++ {
		if !maps.Equal(t.paths[at], t.paths[at-1]) {
			t.Logf("at %d: %v", at, t.paths[at])
		}
	}
	for _, ino := range slices.Sorted(maps.Keys(t.isDir)) {
		t.Logf("the horizon of %d is %d", ino, retain.HorizonOf(p.names(), ino))
	}
	t.Logf("the lost entries up to %d are %v", p.lostUntil, strings.ReplaceAll(fmt.Sprint(p.lost), "1970-01-01T00:00:00.000000", ""))
}

// departures returns when each file has last left a path, if the file's own history has a part of that stay.
func (t *thinnedTree) departures(top string) map[ids.Ino]hlc.Timestamp {
	left := map[ids.Ino]hlc.Timestamp{}
	for at, paths := range t.paths {
		for name, ino := range paths {
			isKept := at >= retain.HorizonOf(t.x.At(ids.Namespace, t.now), ino).Before
			if !t.isDir[ino] && isKept && mountcall.Within(name, top) {
				left[ino] = max(left[ino], at+1)
			}
		}
	}
	return left
}

// isReadable reports whether a path from some present directory leads to the contents of a file at a timestamp.
func (t *thinnedTree) isReadable(file ids.Ino, at hlc.Timestamp) bool {
	then := retain.HistoricalReader(t.x, at)
	present := slices.Collect(maps.Values(t.paths[t.now]))
	for name, ino := range t.paths[at] {
		for ino == file && name != "." {
			dir := t.paths[at][path.Dir(name)]
			if found, _, _ := namespace.Lookup(then, dir, path.Base(name)); found != t.paths[at][name] {
				break
			}
			if slices.Contains(present, dir) {
				return retain.RulesOf(t.x.At(ids.Namespace, t.now)).Readable(file, at, retain.Contents)
			}
			name = path.Dir(name)
		}
	}
	return false
}

// PG1, PG2, PG4: whatever a budget has discarded, a plan overlooks no stay at its path, and takes nothing readable
// on a guess.
func TestLostEntries(t *testing.T) {
	rng := testenv.Rand(t)
	var taken, spared int
	for range 150 {
		tr := newThinnedTree(t, rng)
		for range 8 {
			top := tr.anyPath(1 + hlc.Timestamp(rng.Int64N(int64(tr.now))))
			p := planOf(tr.x, top)
			stays := p.guessStays()
			p.addNameless(nil, nil, stays)
			p.addStays(stays, true)
			fail := func(format string, args ...any) {
				tr.log(p)
				t.Fatalf("the plan for %s: %s", top, fmt.Sprintf(format, args...))
			}
			covered := maps.Clone(p.files)
			for _, s := range stays {
				covered[s.Ino] = s.Until
			}
			for ino, left := range tr.departures(top) {
				if covered[ino] < left && (covered[ino] == 0 || p.hasName(ino)) {
					fail("file %d has left at %d, but is covered until %d", ino, left, covered[ino])
				}
			}
			for ino, s := range p.strays {
				for at := max(1, p.files[ino]); at <= tr.now && (s.before == 0 || at < s.before); at++ {
					if tr.isReadable(ino, at) {
						fail("the stray %d is readable at %d", ino, at)
					}
				}
			}
			exact := newPlan(tr.whole, top)
			exact.addTrees(exact.followPath())
			for ino, left := range p.files {
				if exact.files[ino] == 0 {
					fail("file %d has never been there", ino)
				}
				for at := exact.files[ino]; at < min(left, tr.now) && p.hasName(ino); at++ {
					if tr.isReadable(ino, at) {
						fail("file %d loses its version at %d, after it has left", ino, at)
					}
				}
			}
			taken += len(p.strays)
			spared += len(p.shown)
		}
	}
	if taken == 0 || spared == 0 {
		t.Errorf("the plans have taken %d strays, and spared %d", taken, spared)
	}
}

// thinnedCluster returns a cluster in which d has lost these entries, but the files have kept their history:
//
//   - d/moved has replaced a secret, and is now e/moved.
//   - d/visitor has done the same, after it had come from e.
//   - d/saved has been written under a temporary name.
func thinnedCluster(t *testing.T) (_ *upgrade, files map[string]ids.Ino) {
	u := newUpgrade(t)
	u.Router.UseFormat(dataformat.EndTimes)
	d := u.create(root, "d", namespace.Directory)
	e := u.create(root, "e", namespace.Directory)
	files = map[string]ids.Ino{
		"moved":   u.create(d, "moved", namespace.Regular),
		"visitor": u.create(e, "first", namespace.Regular),
		"saved":   u.create(d, "temporary", namespace.Regular),
	}
	move := func(from ids.Ino, old string, to ids.Ino, name string) hlc.Timestamp {
		return u.do(ids.Namespace, namespace.Rename{OldParent: from, OldName: old, NewParent: to, NewName: name}, nil).Timestamp
	}
	move(e, "first", d, "visitor")
	for _, name := range []string{"moved", "visitor", "saved"} {
		u.do(ids.ShardOf(files[name], 2), contents.Write{Ino: files[name]}, []byte("secret"))
	}
	for _, name := range []string{"moved", "visitor"} {
		u.do(ids.ShardOf(files[name], 2), contents.Truncate{Ino: files[name]}, nil)
		move(d, name, e, name)
	}
	now := move(d, "temporary", d, "saved")
	horizon := retain.InodeHorizon{Ino: d, Horizon: namespace.NextHorizon(u.replica.Index, d, now)}
	u.do(ids.Namespace, retain.Trim{Cutoff: now, Inodes: []retain.InodeHorizon{horizon}}, nil)
	collect(t, u.replica.Index)
	return u, files
}

// PG1, PG2, PG4: a purge erases the secret of a file whose entry is lost, or else says which file it has spared.
func TestPurgeOfLostEntries(t *testing.T) {
	for _, c := range []struct {
		path   string
		remove bool // e/moved
		want   string
	}{
		{path: "d", want: "purged [moved saved visitor], spared 0 []"},
		{path: "d/moved", want: "purged [moved], spared 1 [e/visitor]"},
		{path: "d/moved", remove: true, want: "purged [moved], spared 1 [e/visitor]"},
		{path: "e/other", want: "purged [], spared 0 []"},
	} {
		synctest.Test(t, func(t *testing.T) {
			u, files := thinnedCluster(t)
			names := u.replica.Index.At(ids.Namespace, hlc.Latest)
			shown := u.replica.Engine.Progress().Time
			if c.remove {
				e, _, _ := namespace.Lookup(names, root, "e")
				u.do(ids.Namespace, namespace.Unlink{Parent: e, Name: "moved"}, nil)
				u.do(ids.Namespace, namespace.Reap{Inos: []ids.Ino{files["moved"]}}, nil)
			}
			request := retain.PurgeRequest{ID: 1, Origin: 1, Path: c.path, Spared: 7}
			reply, err := u.run(t.Context(), u.replica, RunRequest{PurgeRequest: request})
			u.must(err)
			var purged, listed []string
			for _, name := range slices.Sorted(maps.Keys(files)) {
				if retain.RulesOf(names).Purged(files[name], 1) {
					purged = append(purged, name)
				}
			}
			for _, s := range reply.Shared {
				if s.Relation == mountcall.LostName {
					listed = append(listed, s.Path)
				}
			}
			spared := retain.PurgeRecords(names)[0].Spared
			got := fmt.Sprintf("purged %v, spared %d %v", purged, spared, listed)
			if got != c.want || spared != uint64(reply.ShownStrays) {
				t.Errorf("%+v: %s, with %+v", c, got, reply)
			}
			if retain.RulesOf(names).Purged(files["moved"], shown) {
				t.Errorf("%+v: the history of e/moved is purged", c)
			}
		})
	}
}

// PG3: a purge deletes the rows that await Prune in a file of whose stay at the path history has no trace.
func TestPurgeFreesForgottenData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newUpgrade(t)
		u.Router.UseFormat(dataformat.EndTimes)
		d := u.create(root, "d", namespace.Directory)
		file := u.create(d, "secret", namespace.Regular)
		home := ids.ShardOf(file, 2)
		for off := range int64(100) { // extents, which are too many to delete at once
			u.do(home, contents.Write{Ino: file, Off: 2 * off}, []byte("x"))
		}
		u.do(home, contents.Truncate{Ino: file}, nil)
		now := u.do(ids.Namespace, namespace.Rename{OldParent: d, OldName: "secret", NewParent: root, NewName: "f"}, nil).Timestamp
		horizon := retain.Horizon{Before: now, Stable: now}
		horizons := []retain.InodeHorizon{{Ino: d, Horizon: horizon}, {Ino: file, Horizon: horizon}}
		u.do(ids.Namespace, retain.Expire{Cutoff: now, Inodes: horizons}, nil)
		collect(t, u.replica.Index)

		reply, err := u.run(t.Context(), u.replica, RunRequest{PurgeRequest: retain.PurgeRequest{ID: 1, Origin: 1, Path: "d"}})
		if err != nil || reply.Files != 0 || contents.HasGarbage(u.replica.Index.At(home, hlc.Latest)) {
			t.Errorf("the secret still awaits Prune, after %+v, %v", reply, err)
		}
	})
}

// PG1: in thinned history, the versions of a file seem to last into the time under its next name.
func TestLostEntryInThinnedHistory(t *testing.T) {
	tr := newTree(t)
	hour := hlc.Timestamp(time.Hour)
	tr.now = 10*hour - 10
	tr.do(retain.SetPolicy{Policy: retention.Policy{All: time.Minute, Thin: []retention.Tier{{Every: time.Hour, For: 24 * time.Hour}}}})
	d := tr.create(root, "d", namespace.Directory)
	file := tr.create(d, "secret", namespace.Regular)
	tr.now = 10*hour + 10
	tr.move(d, "secret", root, "f")
	tr.do(namespace.SetXattr{Ino: file, Name: "user.a"})
	tr.now = 11*hour + hour/2
	tr.do(retain.Thin{Now: tr.now})
	tr.discard(d)
	p := planOf(tr.x, "d/secret")
	stays := p.guessStays()
	p.addStays(stays, true)
	if len(stays) != 1 || stays[0].Since != 10*hour || stays[0].Next != 11*hour || p.strays[file].before == 0 {
		t.Errorf("the stays are %+v, and the strays %v", stays, p.strays)
	}
}
