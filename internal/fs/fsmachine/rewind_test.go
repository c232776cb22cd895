package fsmachine

import (
	"errors"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/statemachine"
)

// A world is a namespace, one data shard and its log.
type world struct {
	Machine
	t   *testing.T
	x   *index.Index
	now hlc.Timestamp
	log [][]byte // by LSN
}

const (
	shard = 1
	mark  = 100
	lost  = "lost" // stands for contents.ErrLost
)

func newWorld(t *testing.T) *world { return &world{t: t, x: index.New(index.NewMem(), index.Config{})} }

// do commits a transaction at the next timestamp, and returns that.
func (w *world) do(fn func(tx *index.Tx)) hlc.Timestamp {
	w.now += hlc.Timestamp(2 * time.Hour)
	tx := w.x.Begin()
	fn(tx)
	if err := tx.Commit(); err != nil {
		w.t.Fatal(err)
	}
	return w.now
}

func (w *world) apply(sub ids.Subgroup, op interface{ Encode() []byte }, data string) hlc.Timestamp {
	w.log = append(w.log, []byte(data))
	return w.do(func(tx *index.Tx) {
		ref := statemachine.DataRef{LSN: uint64(len(w.log) - 1), Len: len(data)}
		if kind, _ := w.Apply(dataformat.Current, tx.Writer(sub, w.now), sub, w.now, op.Encode(), ref); kind != errs.OK {
			w.t.Fatalf("%+v: %v", op, kind)
		}
	})
}

func (w *world) write(ino ids.Ino, data string) hlc.Timestamp {
	return w.apply(shard, contents.Write{Ino: ino}, data)
}

func (w *world) revive(mark uint64) {
	w.do(func(tx *index.Tx) { w.Revive(dataformat.Current, tx.Writer(shard, w.now), w.now, mark) })
}

func (w *world) rewind(since hlc.Timestamp) {
	w.do(func(tx *index.Tx) { w.Rewind(dataformat.Current, tx, shard, since, w.now, mark) })
}

// collect deletes the rows of the shard that are invisible under the rules in names.
func (w *world) collect(names index.Reader) {
	visible := w.Visible(w.x, names)
	sweep := w.x.Sweep(shard, func(v index.Version) bool { return visible(shard, v) })
	rows, _ := sweep.Next(1000)
	w.do(func(tx *index.Tx) { tx.DeleteRows(rows) })
}

// expect checks the contents of the files from 1 on.
func (w *world) expect(when string, at hlc.Timestamp, wants ...string) {
	w.t.Helper()
	for i, want := range wants {
		p := make([]byte, 16)
		n, err := contents.Read(w.ReadAt(w.x, shard, at), ids.Ino(i+1), 0, p, func(ranges []contents.DataRange) error {
			for _, r := range ranges {
				copy(r.P, w.log[r.LSN][r.Off:])
			}
			return nil
		})
		if want == lost && !errors.Is(err, contents.ErrLost) || want != lost && (err != nil || string(p[:n]) != want) {
			w.t.Errorf("%s: file %d has %q (%v), want %s", when, i+1, p[:n], err, want)
		}
	}
}

// FM3: a rewound namespace has a snapshot again that the shard has collected. The files that had not
// changed stay readable in it, whatever happens to them next.
func TestRevivedSnapshot(t *testing.T) {
	const overwritten, unchanged, defragmented, deleted = 1, 2, 3, 4
	w := newWorld(t)
	w.apply(ids.Namespace, namespace.Init{}, "")
	w.apply(ids.Namespace, retain.SetPolicy{Policy: retention.Policy{All: time.Hour}}, "")
	w.write(overwritten, "first")
	w.write(unchanged, "same")
	w.write(defragmented, "a")
	w.apply(shard, contents.Append{Ino: defragmented}, "b")
	w.write(deleted, "gone")
	snapshot := w.apply(ids.Namespace, retain.Snapshot{Name: "s"}, "")
	w.write(overwritten, "later")
	w.apply(shard, contents.Defragment{Ino: defragmented, Extents: 2, AsOf: w.now}, "ab")
	w.apply(shard, contents.Drop{Inos: []ids.Ino{deleted}}, "")

	forgotten := newWorld(t) // the namespace that had deleted the snapshot
	forgotten.now = w.now
	forgotten.apply(ids.Namespace, namespace.Init{}, "")
	forgotten.apply(ids.Namespace, retain.Thin{Now: hlc.Latest}, "")
	w.now = forgotten.now
	w.collect(forgotten.x.At(ids.Namespace, hlc.Latest))

	w.revive(mark)
	w.expect("after the revival", snapshot, lost, "same", "ab", lost)
	w.expect("the present", w.now, "later", "same", "ab", lost)

	w.write(unchanged, "else")
	w.write(defragmented, "cd")
	w.revive(mark) // a repetition
	w.apply(ids.Namespace, retain.Thin{Now: hlc.Latest}, "")
	w.collect(w.x.At(ids.Namespace, hlc.Latest))
	w.expect("after the next collection", snapshot, lost, "same", "ab", lost)

	w.do(func(tx *index.Tx) {
		op := contents.Clone{
			Src: overwritten, Dst: mark + 1, Len: 5, From: contents.Source{Shard: shard, At: snapshot},
		}.Encode()
		source, _ := w.Source(shard, op)
		if kind, _ := w.Share(dataformat.Current, tx.Writer(shard, w.now), w.now, op, source.In(tx, w), nil); kind != errs.IO {
			t.Errorf("a copy of a lost version: %v", kind)
		}
	})

	w.apply(ids.Namespace, retain.RemoveSnapshot{Name: "s"}, "")
	w.apply(ids.Namespace, retain.Thin{Now: hlc.Latest}, "")
	w.collect(w.x.At(ids.Namespace, hlc.Latest))
	w.x.Superseded(shard, contents.AttrKey(0), nil, func(v index.Version) bool {
		t.Errorf("row %x outlives the snapshot", v.Key)
		return false
	})
}

// FM3: a shard shows no file in the history that it may have missed, and all of them before that.
func TestMissedHistory(t *testing.T) {
	w := newWorld(t)
	since := w.write(2, "old")
	w.rewind(since)
	w.expect("before the gap", since, "", "old")
	w.expect("in the gap", since+1, lost, lost)
	w.expect("after the gap", w.now, lost, "old") // file 1 may have been written meanwhile

	between := w.now
	w.revive(mark + 1)
	w.revive(mark + 2)
	w.rewind(w.now)
	w.expect("in the first gap", since+1, lost, lost)
	w.expect("between the gaps", between, lost, "old")
	w.expect("in the second gap", w.now-1, lost, lost)
	w.x.Superseded(shard, nil, nil, func(v index.Version) bool {
		if v.Since >= v.Until { // X5
			t.Errorf("the versions of row %x are out of order", v.Key)
		}
		return true
	})
}

// A shard that goes back together with the namespace forgets no file, but the moments that it has missed
// must not show the older contents.
func TestRewindWithNamespace(t *testing.T) {
	w := newWorld(t)
	last := w.write(1, "old")
	missed := w.do(func(*index.Tx) {})
	w.do(func(tx *index.Tx) { w.Rewind(dataformat.Current, tx, shard, last, w.now, 0) })
	w.expect("before the gap", last, "old", "")
	w.expect("in the gap", missed, lost)
	w.expect("the present", w.now, "old", "")
}

// FM3: a rewound namespace knows which moments it has missed.
func TestRewoundNamespace(t *testing.T) {
	w := newWorld(t)
	last := w.apply(ids.Namespace, namespace.Init{}, "")
	w.do(func(tx *index.Tx) { w.Rewind(dataformat.Current, tx, ids.Namespace, last, w.now, 0) })
	names := w.x.At(ids.Namespace, hlc.Latest)
	if gap, _ := retain.RulesOf(names).GapAt(last + 1); gap != (hlc.Gap{After: last, Before: w.now}) {
		t.Errorf("the gap is %+v, want from %d to %d", gap, last, w.now)
	}
}

// The namespace refers to no data, although its table of erasures has the letter of a data shard's extents.
func TestNamespaceHasNoReferences(t *testing.T) {
	w := newWorld(t)
	w.apply(ids.Namespace, namespace.Init{}, "")
	w.apply(ids.Namespace, retain.ReportErasure{Node: 1, Nodes: []ids.NodeID{1}}, "")
	err := w.References(w.x, w.x.At(ids.Namespace, hlc.Latest), ids.Namespace, func(ref statemachine.DataRef) error {
		t.Errorf("the namespace refers to %+v", ref)
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
