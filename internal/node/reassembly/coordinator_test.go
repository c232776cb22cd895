package reassembly

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// RA1 RA2: node 3 and a disk of node 2 are gone, and with them all copies of a shard.
func TestOperatorDecides(t *testing.T) {
	s, store := formerCluster(), new(registry.Memory)
	delete(s, 3)
	delete(s[2].Copies, 2)
	node := func(id ids.NodeID) *Coordinator {
		return New(Config{
			Self: id, Data: "/d", Survey: s[id], Registry: store.NewClient(), Logger: slog.New(slog.DiscardHandler),
			Now:        func() hlc.Timestamp { return 200 },
			Configured: func() []ids.NodeID { return slices.Sorted(maps.Keys(s)) },
			Reserve:    func(context.Context, ids.NodeID, ids.NodeID) error { return nil },
		})
	}
	ctx, first := t.Context(), node(1)
	expect := func(done bool, reason string) {
		t.Helper()
		state, err := first.step(ctx)
		snapshot, _ := first.cfg.Registry.Snapshot()
		_, planned := snapshot[placement.LayoutKey]
		if err != nil || state.Written != done || planned != done || !strings.Contains(first.Reason(), reason) {
			t.Fatalf("%+v, %v; the reason is %q", state, err, first.Reason())
		}
	}
	refuse := func(req control.ReassembleRequest) {
		t.Helper()
		if _, err := first.GiveUp(ctx, req); errs.KindOf(err) != errs.Invalid {
			t.Fatalf("%+v: %v", req, err)
		}
	}
	lost := []ids.NodeID{3}
	expect(false, "waits for those of the nodes 2")
	refuse(control.ReassembleRequest{Lost: []ids.NodeID{2, 3}, Commit: true}) // node 2 has joined
	if _, err := node(2).step(ctx); err != nil {
		t.Fatal(err)
	}
	expect(false, "waits for those of node 3")
	expect(false, "dfs node recover --data /d --lost ID")
	refuse(control.ReassembleRequest{Commit: true})
	refuse(control.ReassembleRequest{Lost: lost, Commit: true}) // the operator has not seen the loss

	effect, err := first.GiveUp(ctx, control.ReassembleRequest{Lost: lost})
	if err != nil || len(effect.Losses) != 1 {
		t.Fatalf("%+v, %v", effect, err)
	}
	expect(false, "waits for those of node 3")
	first.cfg.Reassembly.Lost = lost // naming the node beforehand accepts no loss
	expect(false, "their files are lost")
	expect(false, "dfs node recover --data /d --force")
	if _, err := first.GiveUp(ctx, control.ReassembleRequest{Commit: true, Losses: effect.Losses}); err != nil {
		t.Fatal(err)
	}
	expect(true, "")
	if plan, err := node(2).Run(ctx); err != nil || !slices.Equal(plan.Missing, lost) {
		t.Errorf("a node that restarts gets %+v, %v", plan, err)
	}
	if _, err := node(3).Run(ctx); errs.KindOf(err) != errs.NotPermitted {
		t.Errorf("the node that was given up gets %v", err)
	}
}
