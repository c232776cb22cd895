package shards

import (
	"testing"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
	"dfs/versionlog/record"
	"dfs/views"
)

// Capacity.Free is what fits when files are written until the first disk is full.
func TestCapacity(t *testing.T) {
	const shards = 128
	for _, rooms := range [][]int64{{9000}, {9000, 3000, 9000}, {9000, 9000, 3000, 9000, 9000}, {3000, 3000, 3000, 3000, 3000, 3000}} {
		var nodes []ids.NodeID
		reports := map[ids.NodeID]diskReport{99: {}} // full, but no member
		for i, room := range rooms {
			nodes = append(nodes, ids.NodeID(i+1))
			reports[nodes[i]] = diskReport{Disk: Disk{Total: 10_000, Room: room}}
		}
		h := newHomes([][]ids.NodeID{nodes}, shards, DefaultReplicas)
		got := sumDisks(nodes, reports, &h, shards)
		files := int64(0)
		for full := false; !full; files++ {
			for _, node := range Keepers(nodes, ShardOf(ids.Ino(files), shards), DefaultReplicas) {
				rooms[node-1]--
				full = full || rooms[node-1] == 0
			}
		}
		if got.Free < files*98/100 || got.Free > files*102/100 {
			t.Errorf("%d nodes: %d bytes are free, but %d fit", len(nodes), got.Free, files)
		}
	}
}

// When a member's reserve runs out, only operations that help to free space are accepted.
func TestExhaustedDiskRefuses(t *testing.T) {
	n, now := alone(t, &silentFabric{}, 1)
	serve(t, n, now)
	n.cfg.Disk = func() Disk { return Disk{Total: 1 << 30, Room: -optionalOverdraft - 1} }
	n.watchDisk(true)
	if err := n.refuse(ids.Namespace, namespace.Rename{}.Encode(), nil); err != nil {
		t.Errorf("rename right after another program filled the disk: %v", err)
	}
	n.disks.fullSince -= optionalGrace + 1
	n.watchDisk(true)
	for _, c := range []struct {
		sub     ids.Subgroup
		op      interface{ Encode() []byte }
		refused bool
	}{
		{ids.Namespace, namespace.Rename{}, true},
		{ids.Namespace, namespace.SetAttr{}, true},
		{ids.Namespace, namespace.Snapshot{Name: "s"}, true},
		{ids.Namespace, namespace.Unlink{}, false},
		{ids.Namespace, namespace.RemoveSnapshot{Name: "s"}, false},
		{ids.Namespace, namespace.Thin{}, false},
		{1, objects.Touch{}, true},
		{1, objects.Truncate{Ino: 2, Size: 1}, true},
		{1, objects.Truncate{Ino: 2}, false},
		{1, objects.Drop{Inos: []ids.Ino{2}}, false},
	} {
		if _, _, err := n.TrySubmit(c.sub, c.op.Encode()); (errs.KindOf(err) == errs.NoSpace) != c.refused {
			t.Errorf("%#v: %v", c.op, err)
		}
	}
}

// Removed files are kept for a node again as soon as it may have opened some.
func TestStrandedEnds(t *testing.T) {
	for name, end := range map[string]func(n *Node){
		"the link breaks": func(n *Node) { n.Events().Down(2, nil); n.Step() },
		"it was in a view": func(n *Node) {
			for _, other := range []ids.NodeID{2, 3} {
				members := []views.Member{n.cfg.Self, {Node: other, Incarnation: 1}}
				n.view = &activeView{View: views.View{Members: members}}
				n.sumMemberDisks()
			}
		},
	} {
		n, _ := alone(t, &silentFabric{}, 3)
		if n.onMessage(2, diskReport{stranded: true}.encode()); !n.Stranded(2) {
			t.Fatal("the report has no effect")
		}
		if end(n); n.Stranded(2) {
			t.Errorf("node 2 is stranded after %s", name)
		}
	}
}

// R6 of record: a unit from another node may hold an erased block next to live ones.
func TestRemoteReadOfErasedBlock(t *testing.T) {
	const block = record.BlockSize
	n, _ := alone(t, &silentFabric{}, 3)
	data := make([]byte, 3*block)
	head := record.Build(make([]byte, record.Size(0, len(data))), record.Header{Kind: record.Op, Version: 7}, nil, data)
	tombstone := head.Tombstone()
	tombstone.Erase(data[block : 2*block])
	unit := &unitRead{answer: newAnswer(), head: head, data: data}
	unit.finish(nil)
	for off, want := range map[int]errs.Kind{block - 2: errs.OK, block - 1: errs.Stale, 2*block - 1: errs.Stale, 2 * block: errs.OK} {
		read := DataRead{n: n, off: off, p: make([]byte, 2), waits: []*unitRead{unit}}
		if err := read.Wait(t.Context()); errs.KindOf(err) != want {
			t.Errorf("read at %d: %v, want %v", off, err, want)
		}
	}
}

func FuzzDiskReport(f *testing.F) {
	f.Add(diskReport{Disk{1 << 40, -5}, true, false, moment{7, 9}}.encode()[firstByte:])
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := decodeDiskReport(b)
		if err != nil {
			return
		}
		if again, err := decodeDiskReport(r.encode()[firstByte:]); err != nil || again != r {
			t.Errorf("%+v decodes as %+v, %v", r, again, err)
		}
	})
}
