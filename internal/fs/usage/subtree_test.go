package usage

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/tests/testenv"
)

// countingKV counts the rows that are read.
type countingKV struct {
	index.KV
	rows int
}

type countingIter struct {
	index.Iter
	kv *countingKV
}

func (c *countingKV) Get(key []byte) ([]byte, bool, error) { c.rows++; return c.KV.Get(key) }
func (c countingIter) Next() bool                          { c.kv.rows++; return c.Iter.Next() }
func (c countingIter) SeekGE(key []byte) bool              { c.kv.rows++; return c.Iter.SeekGE(key) }

func (c *countingKV) Iter(from, to []byte) (index.Iter, error) {
	it, err := c.KV.Iter(from, to)
	return countingIter{it, c}, err
}

// The files beside a directory, and their history, add nothing to the cost of questions about it.
func TestCostFollowsSubtree(t *testing.T) {
	const files = 20
	cost := func(others int) (rows [3]int) {
		kv := &countingKV{KV: index.NewMem()}
		w := &world{T: t, x: index.New(kv, index.Config{})}
		w.must(namespace.Init{})
		w.mkdir(ann, "/d", "/d/left")
		w.must(w.renameOp("/d/left", "/left"))
		for i := range files {
			w.write(ann, fmt.Sprint("/d/f", i), mib)
			for k := range others {
				w.write(ann, fmt.Sprint("/f", i, "-", k), mib)
				w.write(ann, fmt.Sprint("/left/f", k), mib)
			}
		}
		w.must(retain.Snapshot{Name: "s"})
		w.remove("/d/f0")
		dir, file := w.query(user(ann), "/d"), w.query(user(ann), "/")
		file.Name = []byte("f0-0")
		for i, ask := range []func(){
			func() { w.wantDu("a directory", dir, map[string]size{".": {files - 1, 1}}) },
			func() { w.wantDu("a file", file, map[string]size{".": {1, 0}}) },
			func() { check(NewFinder(w.names(), Everything)).Snapshots() },
		} {
			kv.rows = 0
			ask()
			rows[i] = kv.rows
		}
		return rows
	}
	if few, many := cost(1), cost(50); few != many || few[0] == 0 || few[0] > 30*files || few[2] > 10 {
		t.Errorf("the three questions read %v rows, and %v among more files", few, many)
	}
}

// Without copies, the graph of a Subtree gives the same answers as that of everything.
func TestSubtreeAgreesWithScan(t *testing.T) {
	for seed := range testenv.Seeds(t, 0, 20) {
		w, rng := newWorld(t), rand.New(rand.NewPCG(seed, 0))
		somePath := func() (p string) {
			for range 1 + rng.IntN(3) {
				p += fmt.Sprint("/", rng.IntN(3))
			}
			return p
		}
		w.must(retain.SetPolicy{Policy: retention.Policy{All: 100}})
		for i := range 400 {
			if seed%2 == 0 && i%10 == 0 {
				w.snapshotOf(somePath(), fmt.Sprint("s", i))
				w.must(retain.Thin{Now: hlc.Latest})
			}
			p, rename := somePath(), w.renameOp(somePath(), somePath())
			ops := []namespace.Op{
				w.createOp(p, namespace.Directory.Mode()|0o755, ann), w.createOp(p, namespace.Regular.Mode()|0o644, ann),
				rename, namespace.Link{Ino: w.ino(p), Parent: rename.NewParent, Name: rename.NewName},
				namespace.Unlink{Parent: rename.OldParent, Name: rename.OldName},
				namespace.Rmdir{Parent: rename.OldParent, Name: rename.OldName},
				namespace.SetAttr{Ino: w.ino(p), Valid: namespace.AttrMode, Mode: 0o750 + 5*min(1, rng.Uint32N(4))},
			}
			w.do(ops[rng.IntN(len(ops))])
			if inode, _ := namespace.Stat(w.names(), w.ino(p)); inode.Type() == namespace.Regular {
				w.data(contents.Write{Ino: w.ino(p)}, mib)
				w.reap()
			}
		}
		for range 20 {
			q := w.query([]Caller{Root, user(bob)}[rng.IntN(2)], somePath())
			q.Files, q.Name = true, []byte("1")[:rng.IntN(2)]
			if _, err := NewFinder(w.names(), q); err != nil {
				continue
			}
			want, wantErr := w.graph(q.Caller, 0).Tree(t.Context(), q)
			got, err := w.graphOf(FindSubtree(t.Context(), w.x, q, 1), q.Caller, 0).Tree(t.Context(), q)
			if fmt.Sprint(err) != fmt.Sprint(wantErr) ||
				err == nil && (!maps.Equal(sizes(got), sizes(want)) ||
					!reflect.DeepEqual(got.Entries[0], want.Entries[0])) {
				t.Fatalf("%+v:\n got %v, %v\nwant %v, %v", q, got, err, want, wantErr)
			}
		}
	}
}

// snapshotOf takes a snapshot of a path, if that is a directory, and sets its scope.
func (w *world) snapshotOf(path, name string) {
	if dir, _ := namespace.Stat(w.names(), w.ino(path)); dir.IsDir() {
		w.must(retain.Snapshot{Dir: w.ino(path), Name: name})
		holds := retain.Holds(w.names())
		w.must(check(namespace.PlanScope(w.names(), holds[len(holds)-1], w.Context().Err))[0])
	}
}

func TestDeletedCopyIsNoHistory(t *testing.T) {
	w := newWorld(t)
	w.mkdir(ann, "/d")
	w.write(ann, "/original", mib)
	w.write(ann, "/d/copy", 0)
	w.data(contents.Clone{Src: w.ino("/original"), Dst: w.ino("/d/copy"), Len: mib}, 0)
	w.must(namespace.Unlink{Parent: w.ino("/d"), Name: "copy"})
	w.wantDu("it is still open", w.query(Root, "/d"), map[string]size{".": {}})
	w.reap()
	w.wantDu("its source is outside", w.query(Root, "/d"), map[string]size{".": {}})
}

// The size of a snapshot includes what has left its directory, and nothing that was outside.
func TestSizeOfDirectorySnapshot(t *testing.T) {
	w := newWorld(t)
	w.mkdir(ann, "/d", "/d/sub", "/e")
	w.write(ann, "/d/f", 1*mib)
	w.write(ann, "/d/sub/f", 2*mib)
	w.write(ann, "/e/f", 4*mib)
	w.snapshotOf("/d", "s")
	w.must(w.renameOp("/d/sub", "/sub"))
	w.remove("/d/f", "/sub/f", "/e/f")
	w.must(retain.SetPolicy{Policy: retention.Policy{All: 1}})
	w.must(retain.Thin{Now: hlc.Latest})
	w.wantDu("after expiry", w.query(user(ann), "/"), map[string]size{".": {0, 3}, "d": {0, 1}, "sub": {0, 2}, "e": {}})
	below := w.query(user(bob), "/")
	below.Below = true
	for _, q := range []Query{w.query(user(bob), "/d"), below} {
		if all := w.snapshots(q); len(all) != 1 || all[0].Frees/mib != 3 || string(all[0].Path) != "d" {
			t.Errorf("%+v lists %+v", q, all)
		}
	}
	w.chmod("/d", 0o711)
	for _, q := range []Query{Everything, below} {
		if all := w.snapshots(q); len(all) != 0 {
			t.Errorf("%+v lists %+v", q, all)
		}
	}
}
