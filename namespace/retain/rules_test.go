package retain_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/statemachine"
	"dfs/tests/testenv"
)

// RK1: after any mix of expiry, snapshots, scopes, pins, horizons and purges, a replica that collects
// garbage answers every permitted read like a replica that keeps everything.
func TestReadableIsKept(t *testing.T) {
	var seen tally
	for seed := range testenv.Seeds(t, 0, 12) {
		w := &twins{
			t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 0)),
			collected: index.New(index.NewMem(), index.Config{}),
			complete:  index.New(index.NewMem(), index.Config{}),
		}
		w.apply(ids.Namespace, namespace.Init{}, 0)
		policy := retention.Policy{All: 40, Thin: []retention.Tier{{Every: 25, For: 200}}}
		w.apply(ids.Namespace, retain.SetPolicy{Policy: policy}, 0)
		for range 8 {
			for range 30 {
				w.changeFiles()
				w.changeRules()
			}
			w.collect()
			w.compare(&seen)
		}
	}
	if min(seen.pinned, seen.onlyPath, seen.onlyMetadata, seen.whole, seen.wrong) == 0 {
		t.Errorf("some kind of read did not occur: %+v", seen)
	}
}

// A tally counts the kinds of reads that a test has compared.
type tally struct {
	pinned, onlyPath, onlyMetadata, whole int
	wrong                                 int // the read was refused, and would have had a wrong result
}

// twins are two replicas that apply the same operations.
type twins struct {
	fsmachine.Machine
	t                   *testing.T
	seed                uint64
	rng                 *rand.Rand
	collected, complete *index.Index
	now                 hlc.Timestamp
	held                []hlc.Timestamp // the timestamps that have had a snapshot or a pin
}

const (
	shard     = 1
	pinHolder = 1
)

var fewNames = []string{"a", "b", "c"}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

func (w *twins) names() index.Reader { return w.collected.At(ids.Namespace, w.now) }

func (w *twins) anyInode() ids.Ino {
	return 1 + ids.Ino(w.rng.IntN(int(namespace.LastInode(w.names()))))
}

func (w *twins) anyDir() ids.Ino {
	dir := ids.RootIno
	for {
		ino, t, _ := namespace.Lookup(w.names(), dir, pick(w.rng, fewNames...))
		if t != namespace.Directory || w.rng.IntN(4) == 0 {
			return dir
		}
		dir = ino
	}
}

func (w *twins) commit(tx *index.Tx) {
	if err := tx.Commit(); err != nil {
		w.t.Fatal(err)
	}
}

// apply executes an operation, which may fail.
func (w *twins) apply(sub ids.Subgroup, op interface{ Encode() []byte }, dataLen int) {
	w.now++
	for _, x := range []*index.Index{w.collected, w.complete} {
		tx := x.Begin()
		w.Apply(dataformat.Current, tx.Writer(sub, w.now), sub, w.now, op.Encode(), statemachine.DataRef{LSN: uint64(w.now), Len: dataLen})
		w.commit(tx)
	}
}

func (w *twins) changeFiles() {
	dir := w.anyDir()
	name := pick(w.rng, fewNames...)
	ino, t, _ := namespace.Lookup(w.names(), dir, name)
	if t == namespace.Regular && w.rng.IntN(3) > 0 {
		w.apply(shard, contents.Write{Ino: ino, Off: w.rng.Int64N(50)}, 1+w.rng.IntN(50))
		return
	}
	w.apply(ids.Namespace, pick[namespace.Op](w.rng,
		namespace.Create{Parent: dir, Name: name, Mode: namespace.Regular.Mode()},
		namespace.Create{Parent: dir, Name: name, Mode: pick(w.rng, namespace.Regular, namespace.Directory).Mode()},
		namespace.Unlink{Parent: dir, Name: name},
		namespace.Rename{OldParent: dir, OldName: name, NewParent: w.anyDir(), NewName: pick(w.rng, fewNames...)},
		namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: w.rng.Uint32N(0o777)},
		namespace.Reap{Inos: []ids.Ino{w.anyInode()}},
	), 0)
}

func (w *twins) changeRules() {
	do := func(op namespace.Op) { w.apply(ids.Namespace, op, 0) }
	ino := w.anyInode()
	recent := max(1, w.now-hlc.Timestamp(w.rng.IntN(60)))
	switch w.rng.IntN(12) {
	case 0, 1:
		do(retain.Thin{Now: w.now})
	case 2:
		do(retain.Snapshot{Dir: w.anyDir(), Name: pick(w.rng, fewNames...)})
		w.held = append(w.held, w.now)
	case 3:
		do(retain.RemoveSnapshot{Dir: w.anyDir(), Name: pick(w.rng, fewNames...)})
	case 4:
		for _, h := range retain.Holds(w.names()) {
			if h.Removed {
				do(retain.DropScope{At: h.At})
			} else if h.NeedsScope(w.names()) {
				ops, err := namespace.PlanScope(w.collected.At(ids.Namespace, h.At), h, w.t.Context().Err)
				if err != nil {
					w.t.Fatalf("seed %d: %v", w.seed, err)
				}
				do(ops[0])
			}
		}
	case 5, 6:
		w.held = append(w.held, recent)
		at := pick(w.rng, recent, pick(w.rng, w.held...))
		pins := retention.Pins{{At: at}, {At: at, All: true}, {At: at, Inos: []ids.Ino{ino}}}
		do(retain.SetPins{Node: pinHolder, Pins: retention.Pins{pick(w.rng, pins...)}})
	case 7:
		if recent > retain.HorizonOf(w.names(), ino).Before {
			horizon := namespace.NextHorizon(w.collected, ino, recent)
			do(retain.Expire{Cutoff: recent, Inodes: []retain.InodeHorizon{{Ino: ino, Horizon: horizon}}})
		}
	case 8:
		do(retain.Purge{Files: []retain.PurgedFile{{Ino: ino, Before: recent}}})
	}
}

func (w *twins) collect() {
	visible := w.Visible(w.collected, w.names())
	for _, sub := range []ids.Subgroup{ids.Namespace, shard} {
		sweep := w.collected.Sweep(sub, func(v index.Version) bool { return visible(sub, v) })
		for {
			rows, more := sweep.Next(1000)
			tx := w.collected.Begin()
			tx.DeleteRows(rows)
			w.commit(tx)
			if !more {
				break
			}
		}
	}
}

func (w *twins) compare(seen *tally) {
	times := slices.Concat(w.held, w.Retained(w.names()).Points)
	for range 10 {
		times = append(times, 1+hlc.Timestamp(w.rng.Int64N(int64(w.now))))
	}
	for _, at := range times {
		for ino := ids.RootIno; ino <= namespace.LastInode(w.complete.At(ids.Namespace, at)); ino++ {
			w.compareInode(ino, at, seen)
		}
	}
}

func (w *twins) compareInode(ino ids.Ino, at hlc.Timestamp, seen *tally) {
	rules := retain.RulesOf(w.names())
	if !rules.Overtaken(ino, at) && !rules.Readable(ino, at, retain.Metadata) {
		w.t.Fatalf("seed %d: inode %d is gone at %d, but a live reader would not notice", w.seed, ino, at)
	}
	for need, count := range slices.Backward([]*int{&seen.onlyPath, &seen.onlyMetadata, &seen.whole}) {
		need := retain.Need(need)
		got := describeInode(w.ReadAt(w.collected, ids.Namespace, at), w.ReadAt(w.collected, shard, at), ino, need)
		want := describeInode(w.complete.At(ids.Namespace, at), w.complete.At(shard, at), ino, need)
		if !rules.WithPinsOf(pinHolder).Readable(ino, at, need) {
			if got != want {
				seen.wrong++
			}
			continue
		}
		if got != want {
			w.t.Fatalf("RK1: seed %d: inode %d at %d with need %d is\n%s, want\n%s", w.seed, ino, at, need, got, want)
		}
		*count++
		if !rules.Readable(ino, at, need) {
			seen.pinned++
		}
		return
	}
}

// describeInode formats all that a reader with a need may use.
func describeInode(names, data index.Reader, ino ids.Ino, need retain.Need) string {
	n, err := namespace.Stat(names, ino)
	parts := []any{err, n.Mode, n.UID, n.Parent}
	if need >= retain.Metadata {
		attr, _ := contents.Stat(data, ino)
		parts = append(parts, n.Encode(), attr.Size)
		namespace.List(names, ino, "", func(name string, child ids.Ino, _ namespace.Type) bool {
			parts = append(parts, name, child)
			return true
		})
	}
	if need >= retain.Contents {
		contents.Map(data, ino, 0, contents.MaxSize, func(p contents.Piece) bool {
			parts = append(parts, p)
			return true
		})
	}
	return fmt.Sprint(parts)
}
