package object

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/internal/streams/hub"
	"dfs/shards/group"
	"dfs/shards/router/routertest"
)

// An object whose roster or shard was in a data shard that is given up does not start empty until it is
// deleted. Nothing of it is left then.
func TestLostObject(t *testing.T) {
	const name, dataShards = "o", 2
	for _, lost := range []streams.ID{rosterOf(name), streamOf(name, 0)} {
		ctx := t.Context()
		c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: dataShards, Groups: 2})
		connect := func(node ids.NodeID) *Node {
			h := hub.New(hub.Config{
				Self: node, Incarnation: 1, Shards: dataShards, Router: c.Router(node), Logger: slog.New(slog.DiscardHandler),
			})
			h.Attach(c.Replica(ids.Group(node)))
			n := New(Config{Dial: h.Dial})
			t.Cleanup(func() { n.Close(); h.Close() })
			return n
		}
		root, other := connect(1), connect(2)
		ensure := func(n *Node) (hlc.Timestamp, error) {
			_, created, err := n.ensure(ctx, &Type{Name: "t"}, name, &Options{})
			return created, err
		}
		sub := lost.Subgroup(dataShards)
		c.Move(2, sub)
		first, err := ensure(other)
		if err != nil {
			t.Fatal(err)
		}
		other.Close()
		for _, owns := range []bool{false, true} { // the group forgets the shard, and starts it again
			assigned := func(s ids.Subgroup) group.Assignment { return group.Assignment{Owns: owns && s == sub} }
			if err := c.Replica(2).Rewind(ctx, nil, group.Unknown, assigned, func(context.Context) (uint64, error) { return 1, nil }); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := ensure(root); !errors.Is(err, errs.Lost) {
			t.Fatalf("without %v: %v", lost, err)
		}
		if err := root.Delete(ctx, name); err != nil {
			t.Fatalf("delete without %v: %v", lost, err)
		}
		if created, err := ensure(root); err != nil || created <= first {
			t.Errorf("without %v, the new object is of %v, and the old one of %v: %v", lost, created, first, err)
		}
	}
}
