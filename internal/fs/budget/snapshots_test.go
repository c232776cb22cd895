package budget

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/tests/testenv"
)

// T9, T12: whatever is renamed, linked, thinned or collected later, the snapshot of a directory shows its
// tree as it was, and anything else at that moment is either correct or refused.
func TestSnapshotsOfDirectories(t *testing.T) {
	seen := map[namespace.Visibility]int{}
	for seed := range testenv.Seeds(t, 0, 20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w, rng := newWorld(t), rand.New(rand.NewPCG(seed, 0))
			w.must(namespace.SetPolicy{Policy: retention.Policy{All: 100}})
			for round := range 12 {
				for range 50 {
					w.randomOp(rng)
					if rng.IntN(5) == 0 {
						w.do(namespace.Snapshot{Dir: ids.Ino(2 + rng.IntN(30)), Name: fmt.Sprint("s", round)})
					}
				}
				if seed%2 == 0 {
					w.enforce(Limit{Bytes: 3000 + rng.Int64N(45000)}, w.now-10)
				}
				w.sweep(rng.IntN(800))
				for _, h := range namespace.Holds(w.names()) {
					w.compareSnapshot(h, seen)
					if h.NeedsScope(w.names()) && rng.IntN(2) == 0 {
						ops, err := namespace.PlanScope(w.x.At(ids.Namespace, h.At), h, t.Context().Err)
						if err != nil {
							t.Fatal(err)
						}
						w.must(ops[0])
					}
				}
			}
		})
	}
	if len(seen) != 3 {
		t.Errorf("not every visibility was checked: %v", seen)
	}
}

func (w *world) compareSnapshot(h namespace.Hold, seen map[namespace.Visibility]int) {
	model := w.model.At(ids.Namespace, h.At)
	_, retained := namespace.Retained(w.names())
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
		if (v == namespace.Intact) != inside && (inside || onlyTree) {
			w.Fatalf("inode %d has visibility %d in %+v; inside: %v", ino, v, h, inside)
		}
	}
}
