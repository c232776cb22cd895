package service

import (
	"context"
	"errors"
	"strings"
	"testing"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/service/interpose"
	"dfs/internal/streams"
	"dfs/internal/streams/hub"
	"dfs/shards/group"
	"dfs/shards/router/routertest"
)

// A service whose shard has lost changes does not start empty until it is deleted.
func TestLostService(t *testing.T) {
	ctx, data := t.Context(), t.TempDir()
	cluster := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 1, Groups: 2})
	cluster.Move(2, 1)
	assigned := func(sub ids.Subgroup) group.Assignment { return group.Assignment{Owns: sub == 1} }
	if err := cluster.Replica(2).Rewind(ctx, nil, group.Unknown, assigned, func(context.Context) (uint64, error) { return 1, nil }); err != nil {
		t.Fatal(err)
	}
	connect := func(node ids.NodeID) *hub.Hub {
		h := hub.New(hub.Config{Self: node, Incarnation: 1, Shards: 1, Router: cluster.Router(node)})
		t.Cleanup(h.Close)
		return h
	}
	connect(2).Attach(cluster.Replica(2))
	h := connect(9)
	s, err := h.Dial(ctx, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	c := &copier{cfg: Config{Data: data, Command: []string{"server"}}, id: streams.ID{Name: "s"}, program: &interpose.Program{}}
	if err := c.establish(ctx, s); !errors.Is(err, errs.Lost) || !strings.HasSuffix(hint.Of(err), "--name s --delete") {
		t.Fatalf("after the loss: %v (%s)", err, hint.Of(err))
	}
	if err := errors.Join(Delete(ctx, h.Dial, data, "s"), c.establish(ctx, s)); err != nil {
		t.Errorf("after the deletion: %v", err)
	}
}
