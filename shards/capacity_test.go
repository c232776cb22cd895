package shards

import (
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/internal/wire"
	"dfs/views"
)

// The capacity of a group is that of the member with the least space.
func TestCapacity(t *testing.T) {
	reports := diskReports{
		1: {Total: 10_000, Available: 3000}, 2: {Total: 8000, Available: 7000},
		99: {}, // full, but not a member
	}
	want := Capacity{Total: 8000, Free: 3000, FileFree: 3000}
	if got := sumDisks([]ids.NodeID{1, 2, 3}, reports).Capacity; got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// When a member's reserve runs out, only operations that help to free space are accepted.
func TestExhaustedDiskRefuses(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	n.cfg.Disk = func() Disk { return Disk{Total: 1 << 30, Available: -optionalOverdraft - 1} }
	n.disks.poll(true)
	if err := n.disks.admit(ids.Namespace, namespace.Rename{}.Encode(), nil); err != nil {
		t.Errorf("rename right after another program filled the disk: %v", err)
	}
	n.disks.fullSince -= optionalGrace + 1
	n.disks.poll(true)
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
		{1, contents.Touch{}, true},
		{1, contents.Truncate{Ino: 2, Size: 1}, true},
		{1, contents.Truncate{Ino: 2}, false},
		{1, contents.Drop{Inos: []ids.Ino{2}}, false},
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
		"it joins a view": func(n *Node) {
			for _, other := range []ids.NodeID{2, 3} {
				members := []views.Member{n.cfg.Self, {Node: other, Incarnation: 1}}
				n.disks.setView(&activeView{View: views.View{Members: members}})
			}
		},
	} {
		n, _ := newManualNode(t, &silentFabric{}, 3)
		n.onMessage(2, wire.Ping{Disk: &wire.DiskReport{Stranded: true}}.Encode())
		if !n.Stranded(2) {
			t.Fatal("the report has no effect")
		}
		end(n)
		if n.Stranded(2) {
			t.Errorf("node 2 is stranded after %s", name)
		}
	}
}
