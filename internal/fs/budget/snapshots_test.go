package budget

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/tests/testenv"
)

// T9, T12: whatever is renamed, linked, thinned or collected later, the snapshot of a directory shows its
// tree as it was, and anything else at that moment is either correct or refused.
func TestSnapshotsOfDirectories(t *testing.T) {
	seen := map[retain.Need]int{}
	for seed := range testenv.Seeds(t, 0, 20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w, rng := newWorld(t), rand.New(rand.NewPCG(seed, 0))
			w.must(retain.SetPolicy{Policy: retention.Policy{All: 100}})
			for round := range 12 {
				for range 50 {
					w.randomOp(rng)
					if rng.IntN(5) == 0 {
						w.do(retain.Snapshot{Dir: ids.Ino(2 + rng.IntN(30)), Name: fmt.Sprint("s", round)})
					}
				}
				if seed%2 == 0 {
					w.enforce(Limit{Bytes: 3000 + rng.Int64N(45000)}, w.now-10)
				}
				w.sweep(rng.IntN(800))
				for _, h := range retain.Holds(w.names()) {
					w.compareSnapshot(h, seen)
					w.comparePath(h)
					if h.NeedsScope(w.names()) && rng.IntN(2) == 0 {
						w.setScope(h)
					}
				}
			}
		})
	}
	if len(seen) != 3 {
		t.Errorf("not every visibility was checked: %v", seen)
	}
}

// What is deleted beside the directory of a snapshot is never charged to snapshots, and is collected.
func TestSnapshotHoldsNothingBeside(t *testing.T) {
	w := newWorld(t)
	dir, beside := w.create(ids.RootIno, "d", namespace.Directory, 1), w.create(ids.RootIno, "f", namespace.Regular, 2)
	w.overwrite(beside, mib, 1)
	for i := range 100 {
		w.must(namespace.Link{Ino: beside, Parent: ids.RootIno, Name: fmt.Sprint(i)})
	}
	w.must(retain.Snapshot{Dir: dir, Name: "s"})
	hold := retain.Hold{At: w.now, Dir: dir}
	w.overwrite(beside, mib, 1)
	for i := range 100 {
		w.must(namespace.Unlink{Parent: ids.RootIno, Name: fmt.Sprint(i)})
	}
	if held := w.census(w.now).Snapshots; held != 0 {
		t.Errorf("%d bytes are charged before the snapshot has a scope", held)
	}
	w.setScope(hold)
	if held := w.census(w.now).Snapshots; held > 300 {
		t.Errorf("%d bytes are charged, which is more than the attributes of the root", held)
	}
	w.must(retain.SetPolicy{Policy: retention.Policy{All: 1}})
	w.must(retain.Thin{Now: w.now})
	w.sweep(1 << 20)
	var names []string
	namespace.Entries(w.x, ids.RootIno, "", func(e namespace.Entry, _ namespace.Type) { names = append(names, e.Name) })
	namespace.EntriesOf(w.x, beside, func(e namespace.Entry) { names = append(names, e.Name) })
	if !slices.Equal(names, []string{"d", "f", "f"}) {
		t.Errorf("the stored entries and links are %v", names)
	}
}

func (w *world) setScope(h retain.Hold) {
	ops, err := namespace.PlanScope(w.x.At(ids.Namespace, h.At), h, w.Context().Err)
	if err != nil {
		w.Fatal(err)
	}
	for _, op := range ops {
		w.must(op)
	}
}

// comparePath checks that the path to the directory of a snapshot can be followed in both directions.
func (w *world) comparePath(h retain.Hold) {
	past := retain.HistoricalReader(w.x, h.At)
	want, _ := namespace.Path(w.model.At(ids.Namespace, h.At), ids.RootIno, h.Dir)
	if got, err := namespace.Path(past, ids.RootIno, h.Dir); !slices.Equal(got, want) {
		w.Fatalf("the path of %+v is %v, want %v; error %v", h, got, want, err)
	}
	for i, step := range want[1:] {
		if ino, _, err := namespace.Lookup(past, want[i].Ino, step.Name); ino != step.Ino {
			w.Fatalf("%+v on the path of %+v leads to %d; error %v", step, h, ino, err)
		}
	}
}

func (w *world) compareSnapshot(h retain.Hold, seen map[retain.Need]int) {
	model := w.model.At(ids.Namespace, h.At)
	_, retained := retain.Retained(w.names())
	onlyTree := !retained.Has(h.At) && !h.NeedsScope(w.names())
	for ino := ids.RootIno; ino <= namespace.LastInode(model); ino++ {
		inside := ino == h.Dir
		namespace.Links(model, ino, func(dir ids.Ino, _ string) bool {
			_, err := namespace.Path(model, h.Dir, dir)
			inside = inside || err == nil
			return true
		})
		v := w.compare(ino, h.At)
		seen[v]++
		if (v == retain.Metadata) != inside && (inside || onlyTree) {
			w.Fatalf("inode %d has visibility %d in %+v; inside: %v", ino, v, h, inside)
		}
	}
}
