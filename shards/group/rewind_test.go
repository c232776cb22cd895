package group_test

import (
	"context"
	"errors"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/fsmachine"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/shards/group"
	"dfs/shards/router/routertest"
)

// GR8: a replica that has missed moves ends up with the shards that it is expected to have. A router
// that has used the group before is fenced.
func TestRewind(t *testing.T) {
	const file, outsider = 7, 9
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 3, Groups: 2})
	c.Move(1, 1, 3)
	call, err := c.Router(outsider).Foreground().Submit(t.Context(), 1, objects.Append{Ino: file}.Encode(), []byte("kept"))
	if err == nil {
		_, err = call.Wait(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	assigned := func(sub ids.Subgroup) group.Assignment { return group.Assignment{Owns: sub == 1 || sub == 2} }
	mark := func(context.Context) (uint64, error) { return file + 1, nil }
	for range 2 {
		if err := c.Replica(1).Rewind(t.Context(), assigned, mark); err != nil {
			t.Fatal(err)
		}
	}
	c.PowerCycle(1)
	r := c.Replica(1)
	lost := func(sub ids.Subgroup, ino ids.Ino) bool {
		a, _ := objects.Stat(r.Index.At(sub, hlc.Latest), ino)
		return a.Lost
	}
	if r.State(1) != group.Owned || r.State(2) != group.Owned || r.State(3) != group.Absent {
		t.Errorf("the shards are in the states %v, %v and %v", r.State(1), r.State(2), r.State(3))
	}
	if lost(1, file) || !lost(1, file+1) || lost(1, file+2) || !lost(2, file) {
		t.Error("the wrong files are lost")
	}
	if _, err := c.Router(outsider).ReadLatest(t.Context(), 1); !errors.Is(err, errs.Fenced) {
		t.Errorf("a router from before the rewind: %v", err)
	}
	state, err := c.Router(outsider+1).ReadLatest(t.Context(), 1)
	if err != nil {
		t.Fatal(err)
	}
	if a, _ := objects.Stat(state, file); a.Size != 4 {
		t.Errorf("a new router finds %+v", a)
	}
}
