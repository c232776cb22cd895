package purge

import (
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// discard gives some inodes a horizon at the present.
func (t *tree) discard(inos ...ids.Ino) {
	var horizons []retain.InodeHorizon
	for _, ino := range inos {
		horizons = append(horizons, retain.InodeHorizon{Ino: ino, Horizon: retain.Horizon{Before: t.now}})
	}
	t.trim(horizons...)
}

func (t *tree) trim(horizons ...retain.InodeHorizon) {
	t.do(retain.Trim{Cutoff: t.now, Inodes: horizons})
	collect(t.T, t.x)
}

// collect deletes the rows of the namespace that are not retained.
func collect(t *testing.T, x *index.Index) {
	filter := retain.RulesOf(x.At(ids.Namespace, hlc.Latest)).Filter()
	sweep := x.Sweep(ids.Namespace, func(v index.Version) bool {
		return filter.Keeps(retain.Row{Ino: namespace.Owner(v.Key), Key: v.Key, Since: v.Since, Until: v.Until})
	})
	sweep.Complete = hlc.Latest
	rows, _ := sweep.Next(1 << 20)
	tx := x.Begin()
	tx.DeleteRows(rows)
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
}

// PG1, PG2: a plan finds the files whose directories have lost their entries, and spares what others can still read.
func TestStrays(t *testing.T) {
	tr := newTree(t)
	remove := func(dir ids.Ino, name string) ids.Ino {
		ino, typ, _ := namespace.Lookup(tr.x.At(ids.Namespace, tr.now), dir, name)
		if typ == namespace.Directory {
			tr.do(namespace.Rmdir{Parent: dir, Name: name})
		} else {
			tr.do(namespace.Unlink{Parent: dir, Name: name})
		}
		return ino
	}
	temporary := func(dir ids.Ino, name string) ids.Ino {
		tr.create(dir, name, namespace.Regular)
		return remove(dir, name)
	}
	shared := tr.create(root, "shared", namespace.Directory)
	intact := tr.create(root, "intact", namespace.Directory)
	secret := temporary(shared, "secret")
	moved := tr.create(shared, "secret", namespace.Regular)
	tr.move(shared, "secret", intact, "aside")

	erased := tr.create(shared, "erased", namespace.Directory)
	stray := temporary(erased, "secret")
	nested := tr.create(erased, "nested", namespace.Directory)
	nestedStray := temporary(nested, "secret")
	remove(erased, "nested")
	remove(shared, "erased")

	visitor := tr.create(intact, "visitor", namespace.Directory)
	readable := temporary(visitor, "f") // at its first path
	tr.move(intact, "visitor", shared, "visitor")
	remove(shared, "visitor")
	tr.create(shared, "open", namespace.Regular)
	remove(shared, "open")
	reaped := []ids.Ino{secret, erased, stray, nested, nestedStray, visitor, readable}
	tr.do(namespace.Reap{Inos: reaped})
	tr.discard(shared, erased)

	for path, want := range map[string][]ids.Ino{
		"shared/secret":        {secret, stray, nestedStray},
		"shared/erased/secret": {stray, nestedStray},
		"intact/aside":         {moved},
	} {
		var got []ids.Ino
		p := planOf(tr.x, path)
		p.addNameless(nil, nil, p.guessStays())
		for _, f := range p.purged() {
			got = append(got, f.Ino)
		}
		if !slices.Equal(got, want) {
			t.Errorf("the plan for %s has %v, want %v", path, got, want)
		}
	}
}

// PG1, PG2: a plan takes the orphans of its tree, although their entries have expired. An orphan beside the path may have
// had another name, and may be open.
func TestOrphansWithoutEntries(t *testing.T) {
	tr := newTree(t)
	orphanIn := func(name string) (dir, orphan ids.Ino) {
		dir = tr.create(root, name, namespace.Directory)
		orphan = tr.create(dir, "f", namespace.Regular)
		tr.do(namespace.Unlink{Parent: dir, Name: "f"})
		tr.do(namespace.Tmpfile{Parent: dir})
		return dir, orphan
	}
	a, inA := orphanIn("a")
	b, _ := orphanIn("b")
	stage := tr.create(b, "stage", namespace.Directory) // history will not know where that was
	tr.create(stage, "program", namespace.Regular)
	tr.move(stage, "program", root, "program")
	tr.do(namespace.Rmdir{Parent: b, Name: "stage"})
	tr.do(namespace.Unlink{Parent: root, Name: "program"})
	moved := tr.create(a, "moved", namespace.Regular)
	tr.move(a, "moved", b, "moved")
	tr.do(namespace.Unlink{Parent: b, Name: "moved"})
	tr.discard(a, inA, b, stage, moved)
	for path, want := range map[string]struct{ files, suspects []ids.Ino }{
		"a":     {files: []ids.Ino{inA}, suspects: []ids.Ino{moved}},
		"a/f":   {suspects: []ids.Ino{inA, moved}},
		"b/x/y": {},
	} {
		p := planOf(tr.x, path)
		suspects := p.addOrphans(nil)
		files := slices.Collect(maps.Keys(p.files))
		if !slices.Equal(files, want.files) || !slices.Equal(suspects, want.suspects) {
			t.Errorf("the plan for %s has %v and the suspects %v; want %+v", path, files, suspects, want)
		}
	}
}

// PG3: a purge takes a file of which the namespace knows nothing any more, while the file's extents await Prune.
func TestLingeringFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newUpgrade(t)
		u.Router.UseFormat(dataformat.EndTimes)
		emptied := func(op namespace.Op) ids.Ino {
			created, err := namespace.DecodeCreateResult(u.do(ids.Namespace, op, nil).Body)
			u.must(err)
			home := ids.ShardOf(created.Ino, 2)
			for off := range int64(100) { // extents, which are too many to delete at once
				u.do(home, contents.Write{Ino: created.Ino, Off: 2 * off}, []byte("x"))
			}
			u.do(home, contents.Truncate{Ino: created.Ino}, nil)
			return created.Ino
		}
		open := emptied(namespace.Tmpfile{Parent: root})
		gone := emptied(namespace.Tmpfile{Parent: root})
		u.do(ids.Namespace, namespace.Reap{Inos: []ids.Ino{gone}}, nil)
		u.do(ids.ShardOf(gone, 2), contents.Drop{Inos: []ids.Ino{gone}}, nil)
		u.do(ids.Namespace, namespace.Dropped{Inos: []ids.Ino{gone}}, nil)

		reply, err := u.run(t.Context(), u.replica, RunRequest{PurgeRequest: retain.PurgeRequest{ID: 1, Origin: 1, Path: "."}})
		u.must(err)
		rules := retain.RulesOf(u.replica.Index.At(ids.Namespace, hlc.Latest))
		if !rules.Purged(gone, hlc.Latest) || rules.Purged(open, 0) || reply.Files+reply.Strays != 0 {
			t.Errorf("purged: %v and %v, with %+v", rules.Purged(gone, hlc.Latest), rules.Purged(open, 0), reply)
		}
	})
}

// PG2: a file that only a snapshot or a pin has is no stray, even if those came after the search had begun.
func TestReadableFilesAreNoStrays(t *testing.T) {
	tr := newTree(t)
	dir := tr.create(root, "d", namespace.Directory)
	other := tr.create(root, "other", namespace.Directory)
	pinned := tr.create(other, "pinned", namespace.Regular)
	pinnedAt := tr.now
	tr.do(namespace.Unlink{Parent: other, Name: "pinned"})
	shown := tr.create(dir, "shown", namespace.Regular)
	p := planOf(tr.x, "secret")
	beside := planOf(tr.x, "other/secret")

	tr.do(retain.Snapshot{Dir: dir, Name: "s"})
	tr.do(namespace.Unlink{Parent: dir, Name: "shown"})
	tr.do(namespace.Reap{Inos: []ids.Ino{pinned, shown}})
	tr.do(retain.SetPolicy{Policy: retention.Policy{All: time.Minute}})
	tr.now += hlc.Timestamp(time.Hour)
	tr.do(retain.SetPins{Node: 1, Pins: retention.Pins{{At: pinnedAt, Inos: []ids.Ino{pinned}}}})
	tr.do(retain.Thin{Now: tr.now})
	tr.discard(dir)
	for p, open := range map[*plan]int{p: 0, beside: 1} {
		p.addNameless(nil, []ids.Ino{shown, pinned}, nil)
		if len(p.strays) != 0 || p.open != open {
			t.Errorf("the plan for %s has the strays %v and %d open ones", p.path, p.strays, p.open)
		}
	}
}

// A purge by release 0.2.0 is incomplete while history retains a stray that may have been at its path.
func TestPurgeThatMissedStray(t *testing.T) {
	tr := newTree(t)
	tr.format = dataformat.Striping
	dir := tr.create(root, "d", namespace.Directory)
	secret := tr.create(dir, "secret", namespace.Regular)
	tr.do(namespace.Unlink{Parent: dir, Name: "secret"})
	tr.do(namespace.Reap{Inos: []ids.Ino{secret}})
	tr.discard(dir)
	purge := func(id uint64, path string, files ...retain.PurgedFile) {
		tr.do(retain.Purge{PurgeRequest: retain.PurgeRequest{ID: id, Origin: 1, Path: path}, Files: files})
		tr.do(retain.ReportErasure{Node: 1, Purges: id, Nodes: []ids.NodeID{1}})
	}
	missed := func() map[uint64][]stay { return findEarlyStays(tr.x, sortedRecords(tr.x.At(ids.Namespace, tr.now))) }
	purge(1, "d")
	purge(2, "elsewhere")
	tr.format = dataformat.EndTimes
	purge(3, "d/of a later release")
	if got := missed(); len(got[1]) != 1 || len(got[2])+len(got[3]) != 0 {
		t.Errorf("the incomplete purges are %+v", got)
	}
	for path, want := range map[string]bool{"d": false, "d/of a later release": false, "d/mistyped": true} {
		if got := planOf(tr.x, path).isVain(); got != want {
			t.Errorf("the plan for %s is vain: %v", path, got)
		}
	}
	purge(4, "d", retain.PurgedFile{Ino: secret})
	if got := missed(); len(got[1]) != 0 {
		t.Errorf("after another purge, the incomplete ones are %+v", got)
	}
}

// PG4: the record of a purge in the format of release 0.2.0 does not say that an open file was spared.
func TestEarlyPurgeBesideOpenFile(t *testing.T) {
	tr := newTree(t)
	tr.format = dataformat.Striping
	dir := tr.create(root, "d", namespace.Directory)
	secret := tr.create(dir, "secret", namespace.Regular)
	tr.do(namespace.Unlink{Parent: dir, Name: "secret"})
	tr.discard(dir, secret)
	tr.do(retain.Purge{PurgeRequest: retain.PurgeRequest{ID: 1, Origin: 1, Path: "d/secret"}})
	tr.do(retain.ReportErasure{Node: 1, Purges: 1, Nodes: []ids.NodeID{1}})
	if got := findEarlyStays(tr.x, sortedRecords(tr.x.At(ids.Namespace, tr.now))); len(got[1]) != 1 {
		t.Errorf("the purge has missed %+v", got)
	}
}

// PG1: the pin of a whole moment does not spare a stray that did not exist at that moment.
func TestStrayBesidePinOfAll(t *testing.T) {
	tr := newTree(t)
	dir := tr.create(root, "d", namespace.Directory)
	pinnedAt := tr.do(retain.SetPolicy{Policy: retention.Policy{All: time.Minute}})
	tr.now += hlc.Timestamp(time.Hour)
	tr.do(retain.SetPins{Node: 1, Pins: retention.Pins{{At: pinnedAt, All: true}}})
	tr.do(retain.Thin{Now: tr.now})
	secret := tr.create(dir, "secret", namespace.Regular)
	tr.do(namespace.Unlink{Parent: dir, Name: "secret"})
	tr.do(namespace.Reap{Inos: []ids.Ino{secret}})
	tr.discard(dir)
	p := planOf(tr.x, "d/secret")
	p.addNameless(nil, nil, p.guessStays())
	if len(retain.ExpiredPins(p.names())) != 1 || !p.strays[secret].isRetained {
		t.Errorf("the strays are %v, beside the pins %v", p.strays, retain.ExpiredPins(p.names()))
	}
}

// PG1: an open file may have been at the path if history knows neither its entries nor where it was created.
func TestOrphanFromLostDirectory(t *testing.T) {
	tr := newTree(t)
	b := tr.create(root, "b", namespace.Directory)
	c := tr.create(root, "c", namespace.Directory)
	stage := tr.create(b, "stage", namespace.Directory)
	secret := tr.create(stage, "secret", namespace.Regular)
	tr.move(stage, "secret", c, "secret")
	tr.do(namespace.Rmdir{Parent: b, Name: "stage"})
	tr.do(namespace.Unlink{Parent: c, Name: "secret"})
	tr.discard(b, c, stage)
	for path, want := range map[string][]ids.Ino{"b": {secret}, "intact": nil} {
		if got := planOf(tr.x, path).addOrphans(nil); !slices.Equal(got, want) {
			t.Errorf("the suspects for %s are %v, want %v", path, got, want)
		}
	}
}
