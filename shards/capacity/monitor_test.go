package capacity

import (
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/internal/loop/looptest"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
)

// The capacity of a group is that of the member with the least space.
func TestCapacity(t *testing.T) {
	reports := diskReports{
		1: {Total: 10_000, Available: 3000}, 2: {Total: 8000, Available: 7000},
		99: {}, // full, but not a member
	}
	want := Space{Total: 8000, Free: 3000, FileFree: 3000}
	if got := sumDisks([]ids.NodeID{1, 2, 3}, reports).Space; got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// When a member's reserve runs out, only operations that help to free space are accepted.
func TestExhaustedDiskRefuses(t *testing.T) {
	disk, logEnd := Unlimited, versionlog.LSN(0)
	m := NewMonitor(looptest.New(1).Loop, Config{
		Machine: fsmachine.Machine{}, Disk: func() Disk { return disk },
		LogEnd: func() versionlog.LSN { return logEnd }, Durable: func() wire.Position { return wire.Position{} },
	})
	disk = Disk{Total: 1 << 30, Available: -optionalOverdraft - 1}
	m.Poll(true)
	if err := m.Admit(ids.Namespace, namespace.Rename{}.Encode(), nil); err != nil {
		t.Errorf("rename right after another program filled the disk: %v", err)
	}
	logEnd += optionalGrace + 1
	m.Poll(true)
	for _, c := range []struct {
		sub     ids.Subgroup
		op      interface{ Encode() []byte }
		refused bool
	}{
		{ids.Namespace, namespace.Rename{}, true},
		{ids.Namespace, namespace.SetAttr{}, true},
		{ids.Namespace, retain.Snapshot{Name: "s"}, true},
		{ids.Namespace, namespace.Unlink{}, false},
		{ids.Namespace, retain.RemoveSnapshot{Name: "s"}, false},
		{ids.Namespace, retain.Thin{}, false},
		{1, contents.Touch{}, true},
		{1, contents.Truncate{Ino: 2, Size: 1}, true},
		{1, contents.Truncate{Ino: 2}, false},
		{1, contents.Drop{Inos: []ids.Ino{2}}, false},
	} {
		if err := m.Admit(c.sub, c.op.Encode(), nil); (errs.KindOf(err) == errs.NoSpace) != c.refused {
			t.Errorf("%#v: %v", c.op, err)
		}
	}
}
