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
	if rng.IntN(2) == 0 {
		tr.do(retain.SetPolicy{Policy: retention.Policy{All: 15, Thin: []retention.Tier{{Every: 12, For: 1000}}}})
	}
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
	case n < 17:
		t.do(retain.Thin{Now: t.now})
		collect(t.T, t.x)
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
	isSame := func(e namespace.Entry) bool { return e.Dir == dir && e.Name == name }
	return slices.ContainsFunc(entriesOf(t.whole, ino), isSame)
}

// hasReturned reports whether an inode has had one entry twice.
func (t *thinnedTree) hasReturned(ino ids.Ino) bool {
	names := map[namespace.Entry]bool{}
	entries := entriesOf(t.whole, ino)
	for _, e := range entries {
		names[namespace.Entry{Dir: e.Dir, Name: e.Name}] = true
	}
	return len(names) < len(entries)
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
	_, retained := retain.Retained(p.names())
	t.Logf("history retains %d, and has lost entries up to %d", retained, p.lostUntil)
	for _, e := range slices.Concat(slices.Collect(maps.Values(p.lost))...) {
		t.Logf("%d was in %d from %d to %d", e.Ino, e.Dir, e.Since, e.Until)
	}
}

// departures returns when each file has last left a path, if the file's own history has a part of that stay.
func (t *thinnedTree) departures(top string) map[ids.Ino]hlc.Timestamp {
	left := map[ids.Ino]hlc.Timestamp{}
	_, retained := retain.Retained(t.x.At(ids.Namespace, t.now))
	for at, paths := range t.paths {
		for name, ino := range paths {
			isKept := retained.Has(at) && at >= retain.HorizonOf(t.x.At(ids.Namespace, t.now), ino).Before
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
				if tr.hasReturned(ino) { // see PG2
					continue
				}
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

func (u *upgrade) move(from ids.Ino, old string, to ids.Ino, name string) {
	u.do(ids.Namespace, namespace.Rename{OldParent: from, OldName: old, NewParent: to, NewName: name}, nil)
}

// leak puts a secret into a file, and empties the file.
func (u *upgrade) leak(file ids.Ino) {
	u.do(ids.ShardOf(file, 2), contents.Write{Ino: file}, []byte("secret"))
	u.do(ids.ShardOf(file, 2), contents.Truncate{Ino: file}, nil)
}

// discard is tree.discard.
func (u *upgrade) discard(inos ...ids.Ino) {
	trim := retain.Trim{Cutoff: u.replica.Engine.Progress().Time}
	for _, ino := range inos {
		horizon := namespace.NextHorizon(u.replica.Index, ino, trim.Cutoff)
		trim.Inodes = append(trim.Inodes, retain.InodeHorizon{Ino: ino, Horizon: horizon})
	}
	u.do(ids.Namespace, trim, nil)
	collect(u.T, u.replica.Index)
}

// PG1, PG2, PG4: a purge erases the secret of a file whose entry is lost, or else says which file it has spared.
func TestPurgeOfLostEntries(t *testing.T) {
	// Each history has the directories d and e, and returns a file. Afterwards, d loses its past entries.
	type history func(u *upgrade, d, e ids.Ino) ids.Ino
	moved := func(u *upgrade, d, e ids.Ino) ids.Ino {
		file := u.create(d, "s", namespace.Regular)
		u.leak(file)
		u.move(d, "s", e, "f")
		return file
	}
	removed := func(u *upgrade, d, e ids.Ino) ids.Ino {
		file := moved(u, d, e)
		u.do(ids.Namespace, namespace.Unlink{Parent: e, Name: "f"}, nil)
		u.do(ids.Namespace, namespace.Reap{Inos: []ids.Ino{file}}, nil)
		return file
	}
	edited := func(u *upgrade, d, e ids.Ino) ids.Ino { // leaves some data behind, and takes other data along
		file := u.create(d, "s", namespace.Regular)
		u.leak(file)
		u.do(ids.ShardOf(file, 2), contents.Write{Ino: file}, []byte("another secret"))
		u.move(d, "s", e, "f")
		return file
	}
	saved := func(u *upgrade, d, _ ids.Ino) ids.Ino {
		file := u.create(d, "temporary", namespace.Regular)
		u.do(ids.ShardOf(file, 2), contents.Write{Ino: file}, []byte("text"))
		u.move(d, "temporary", d, "f")
		return file
	}
	visitor := func(u *upgrade, d, e ids.Ino) ids.Ino {
		file := u.create(e, "first", namespace.Regular)
		u.move(e, "first", d, "s")
		u.leak(file)
		u.move(d, "s", e, "f")
		return file
	}
	open := func(u *upgrade, d, e ids.Ino) ids.Ino {
		file := visitor(u, d, e)
		u.do(ids.Namespace, namespace.Unlink{Parent: e, Name: "f"}, nil)
		u.discard(e)
		return file
	}
	carried := func(u *upgrade, d, e ids.Ino) ids.Ino {
		file := u.create(u.create(d, "s", namespace.Directory), "f", namespace.Regular)
		u.leak(file)
		u.move(d, "s", e, "sub")
		return file
	}
	after := func(h history, typ namespace.Type) history {
		return func(u *upgrade, d, e ids.Ino) ids.Ino {
			file := h(u, d, e)
			u.create(d, "s", typ)
			return file
		}
	}
	beside := func(u *upgrade, d, e ids.Ino) ids.Ino {
		u.create(d, "other", namespace.Directory)
		return carried(u, d, e)
	}
	for i, c := range []struct {
		history history
		path    string
		want    string // what is purged of the file; what is spared, and its paths; whether the doubt names the file
	}{
		{moved, "d", "part 0 [] false"},
		{moved, "d/s", "part 0 [] true"},
		{edited, "d/s", "part 0 [] true"},
		{moved, "e/s", "none 0 [] false"},
		{removed, "d", "all 0 [] false"},
		{removed, "d/s", "part 0 [] true"},
		{saved, "d/s", "none 0 [] true"},
		{visitor, "d", "part 0 [] false"},
		{visitor, "d/s", "none 1 [e/f] false"},
		{open, "d/s", "none 1 [] false"},
		{carried, "d", "part 0 [] false"},
		{carried, "d/s/f", "none 1 [e/sub/f] false"},
		{carried, "d/s/g", "none 0 [] false"},
		{after(carried, namespace.Directory), "d/s", "none 1 [e/sub/f] false"},
		{after(carried, namespace.Regular), "d/s", "none 1 [e/sub/f] false"},
		{beside, "d/other", "none 0 [] false"},
	} {
		synctest.Test(t, func(t *testing.T) {
			u := newUpgrade(t)
			u.Router.UseFormat(dataformat.EndTimes)
			d := u.create(root, "d", namespace.Directory)
			file := c.history(u, d, u.create(root, "e", namespace.Directory))
			u.discard(d)
			request := RunRequest{PurgeRequest: retain.PurgeRequest{ID: 1, Origin: 1, Path: c.path, Spared: 7}}
			request.ReadsStrays = true
			reply, err := u.run(t.Context(), u.replica, request)
			u.must(err)
			names := u.replica.Index.At(ids.Namespace, hlc.Latest)
			purged := "none"
			if retain.RulesOf(names).Purged(file, hlc.Latest) {
				purged = "all"
			} else if retain.RulesOf(names).Purged(file, 1) {
				purged = "part"
			}
			spared := retain.PurgeRecords(names)[0].Spared
			got := fmt.Sprintf("%s %d %v %v", purged, spared, reply.LostNames, strings.Contains(reply.Doubt, "may have left"))
			if got != c.want || spared != uint64(reply.Spared()) {
				t.Errorf("case %d: got %s, want %s; the reply is %+v", i, got, c.want, reply)
			}
			request.ReadsStrays = false // as from release 0.2.0
			if _, err := u.run(t.Context(), u.replica, request); (err != nil) != (spared > 0) {
				t.Errorf("case %d: an earlier release gets %v", i, err)
			}
		})
	}
}

// PG5: a snapshot shows a file under an earlier name, and history has no trace of the file's stay at the path.
func TestDoubtAfterForgottenStay(t *testing.T) {
	for _, how := range []string{"retained", "discarded", "expired"} {
		tr := newTree(t)
		tr.now = hlc.Timestamp(10 * time.Hour)
		a := tr.create(root, "a", namespace.Directory)
		d := tr.create(root, "d", namespace.Directory)
		file := tr.create(a, "f", namespace.Regular)
		tr.do(retain.Snapshot{Dir: a, Name: "s"})
		tr.move(a, "f", d, "f")
		tr.do(namespace.Unlink{Parent: d, Name: "f"})
		tr.do(namespace.Reap{Inos: []ids.Ino{file}})
		tr.create(d, "f", namespace.Regular)
		switch how {
		case "discarded":
			tr.discard(a, d, file)
		case "expired":
			tr.do(retain.SetPolicy{Policy: retention.Calendar(time.Minute, 0, 0)})
			tr.now += hlc.Timestamp(time.Hour)
			tr.do(retain.Thin{Now: tr.now})
			collect(t, tr.x)
		}
		p := planOf(tr.x, "d/f")
		isTaken := p.files[file] != 0
		isDoubted := strings.Contains(p.doubt(dataformat.EndTimes), "also in snapshots")
		if isTaken != (how == "retained") || isDoubted == isTaken {
			t.Errorf("%s: the plan takes the file: %v; it warns: %v", how, isTaken, isDoubted)
		}
	}
}

// copySecret puts a secret into a file, and returns a copy in a directory, with its name.
func (u *upgrade) copySecret(file, dir ids.Ino) (duplicate ids.Ino, name string) {
	home := ids.ShardOf(file, 2)
	for i := 0; duplicate == 0 || ids.ShardOf(duplicate, 2) != home; i++ {
		name = fmt.Sprint("copy", i)
		duplicate = u.create(dir, name, namespace.Regular)
	}
	u.do(home, contents.Write{Ino: file}, []byte("secret"))
	u.do(home, contents.Clone{Src: file, Dst: duplicate, Len: 6}, nil)
	return duplicate, name
}

// The plan lists a copy that keeps the secret, even if the copy is also a stray.
func TestStrayThatIsCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newUpgrade(t)
		u.Router.UseFormat(dataformat.EndTimes)
		d := u.create(root, "d", namespace.Directory)
		file := u.create(d, "first", namespace.Regular)
		duplicate, name := u.copySecret(file, d)
		u.do(ids.ShardOf(file, 2), contents.Write{Ino: duplicate}, []byte("S"))
		u.move(d, name, root, "f")
		u.move(d, "first", d, "s")
		u.discard(d)
		reply, err := u.run(t.Context(), u.replica, RunRequest{PurgeRequest: retain.PurgeRequest{ID: 1, Origin: 1, Path: "d/s"}})
		u.must(err)
		if reply.Strays != 1 || len(reply.Shared) != 1 || reply.Shared[0].Path != "f" {
			t.Errorf("the reply is %+v", reply)
		}
	})
}

// PG1: the purge of a sibling takes a file whose entry is lost, and lists the copies of that file. The purge spares
// the files in a directory that has had the sibling's name.
func TestSiblingWithLostEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newUpgrade(t)
		u.Router.UseFormat(dataformat.EndTimes)
		d := u.create(root, "d", namespace.Directory)
		below := u.create(u.create(d, "s.bak", namespace.Directory), "f", namespace.Regular)
		u.leak(below)
		u.move(d, "s.bak", root, "e")

		file := u.create(d, "s.bak", namespace.Regular)
		u.copySecret(file, root)
		u.do(ids.Namespace, namespace.Unlink{Parent: d, Name: "s.bak"}, nil)
		u.do(ids.Namespace, namespace.Reap{Inos: []ids.Ino{file}}, nil)
		u.discard(d)
		u.create(d, "s.bak", namespace.Regular)

		request := RunRequest{PurgeRequest: retain.PurgeRequest{ID: 1, Origin: 1, Path: "d/s.bak"}}
		request.Sibling = true
		reply, err := u.run(t.Context(), u.replica, request)
		u.must(err)
		rules := retain.RulesOf(u.replica.Index.At(ids.Namespace, hlc.Latest))
		if !rules.Purged(file, hlc.Latest) || rules.Purged(below, 1) || reply.Spared() != 0 {
			t.Errorf("purged: %v and %v, with %+v", rules.Purged(file, hlc.Latest), rules.Purged(below, 1), reply)
		}
		if len(reply.Shared) != 1 || reply.Shared[0].Relation != mountcall.Copy {
			t.Errorf("the paths that share the data are %+v", reply.Shared)
		}
	})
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
		u.move(d, "secret", root, "f")
		u.discard(d, file)

		request := retain.PurgeRequest{ID: 1, Origin: 1, Path: "d"}
		reply, err := u.run(t.Context(), u.replica, RunRequest{PurgeRequest: request})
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
	tr.do(retain.SetPolicy{Policy: retention.Calendar(time.Minute, 24*time.Hour, 0)})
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
