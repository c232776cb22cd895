package namespace

import (
	"maps"
	"slices"
	"testing"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
	"dfs/tests/testenv"
)

// T14, against a model: random purges of files that gain and lose links.
func TestPurge(t *testing.T) {
	h, rng := newWithRoot(t), testenv.Rand(t)
	names := []string{"a", "b", "c", "d"}
	linked, want := map[string]ids.Ino{}, map[ids.Ino]hlc.Timestamp{}
	var all []ids.Ino
	for id := uint64(1); id <= 200; id++ {
		if name := names[rng.IntN(len(names))]; linked[name] == 0 {
			linked[name] = h.create(Create{Parent: ids.RootIno, Name: name, Mode: Regular.Mode()})
			all = append(all, linked[name])
		} else if rng.IntN(3) == 0 {
			h.must(Unlink{Parent: ids.RootIno, Name: name})
			delete(linked, name)
		}
		f := retain.PurgedFile{Ino: all[max(0, len(all)-1-rng.IntN(6))],
			Before: hlc.Timestamp(rng.Int64N(2 * int64(h.now))), Partly: rng.IntN(3) == 0}
		request := retain.PurgeRequest{ID: (id + 1) / 2, Path: "p", Spared: id % 3}
		h.must(retain.Purge{PurgeRequest: request, Files: []retain.PurgedFile{f}})
		before := hlc.Latest
		if f.Partly || slices.Contains(slices.Collect(maps.Values(linked)), f.Ino) {
			before = min(f.Before, h.now)
		}
		want[f.Ino] = max(want[f.Ino], before)
		for _, ino := range all {
			for _, at := range []hlc.Timestamp{max(want[ino]-1, 0), want[ino], hlc.Latest} {
				got := retain.RulesOf(h.r()).Purged(ino, at)
				if got != (at < want[ino] || want[ino] == hlc.Latest) {
					t.Fatalf("file %d is purged at %d: %t; want it purged before %d", ino, at, got, want[ino])
				}
			}
		}
	}
	if kind, _ := h.do(retain.Purge{Files: []retain.PurgedFile{{Ino: all[0]}, {Ino: 1 << 40}}}); kind != errs.Invalid {
		t.Errorf("purging a file that is yet to be created: %v", kind)
	}
	if kind, _ := h.do(retain.Purge{PurgeRequest: retain.PurgeRequest{ID: 1, Path: "other"}}); kind != errs.Invalid {
		t.Errorf("replacing an audit record: %v", kind)
	}
	records := retain.PurgeRecords(h.r())
	if len(records) != 100 || records[99].Number != 200 || records[99].Spared != 2 || retain.Purges(h.r()) != 200 {
		t.Errorf("200 operations with 100 IDs left %d audit records", len(records))
	}
}

// A node can take its report back only until all nodes have erased the data.
func TestReportErasure(t *testing.T) {
	h := newWithRoot(t)
	for _, step := range []struct {
		node   ids.NodeID
		purges uint64
		want   [3]uint64 // for the nodes 1, 2 and a later one
	}{
		{1, 2, [3]uint64{2, 0, 0}}, {1, 0, [3]uint64{0, 0, 0}}, {2, 1, [3]uint64{0, 1, 0}},
		{1, 2, [3]uint64{2, 1, 1}}, {1, 0, [3]uint64{1, 1, 1}},
	} {
		h.must(retain.ReportErasure{Node: step.node, Purges: step.purges, Nodes: []ids.NodeID{1, 2}})
		got := [3]uint64{retain.ErasedOn(h.r(), 1), retain.ErasedOn(h.r(), 2), retain.ErasedOn(h.r(), 3)}
		if got != step.want {
			t.Errorf("%+v: got %v", step, got)
		}
	}
}

// The reports from before dataformat.EndTimes do not count afterwards.
func TestErasuresAreCountedAgain(t *testing.T) {
	h := newWithRoot(t)
	nodes := []ids.NodeID{1, 2}
	h.format = dataformat.Striping
	for _, node := range nodes {
		h.must(retain.ReportErasure{Node: node, Purges: 3, Nodes: nodes})
	}
	if got := retain.ErasedOn(h.r(), 2); got != 3 {
		t.Errorf("node 2 has erased %d purges, want 3", got)
	}
	h.must(retain.ReportErasure{Node: 1, Nodes: nodes}) // it has begun to repeat its erasure
	if got := retain.ErasedOn(h.r(), 1); got != 0 {
		t.Errorf("after its upgrade, node 1 has erased %d purges, want 0", got)
	}
	h.format = dataformat.EndTimes
	h.must(retain.ReportErasure{Node: 1, Nodes: nodes})
	for _, node := range nodes {
		if got := retain.ErasedOn(h.r(), node); got != 0 {
			t.Errorf("node %d has erased %d purges, want 0", node, got)
		}
	}
}

// A copy that goes back to before a purge takes no more of a removed file than the purge did.
func TestRevertOfPartialPurge(t *testing.T) {
	h := newWithRoot(t)
	file := h.create(Create{Parent: ids.RootIno, Name: "f", Mode: Regular.Mode()})
	bound := h.now
	h.must(Unlink{Parent: ids.RootIno, Name: "f"})
	at := h.now
	want := retain.PurgedFile{Ino: file, Before: bound, Partly: true}
	h.must(retain.Purge{Files: []retain.PurgedFile{want}})
	ops := NewRevert(h.x.At(ids.Namespace, at), h.r(), 0, at).Discards(nil)
	if got := ops[len(ops)-1].(retain.Purge).Files; !slices.Equal(got, []retain.PurgedFile{want}) {
		t.Errorf("the revert purges %+v", got)
	}
}
