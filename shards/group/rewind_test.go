package group_test

import (
	"context"
	"errors"
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/move"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

// GR8: a replica that has missed moves ends up with the shards that it is expected to have. A router
// that has used the group before is fenced.
func TestRewind(t *testing.T) {
	const file, outsider = 7, 9
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 3, Groups: 2})
	c.Move(2, 1, 3)
	encoded := contents.Append{Ino: file}.Encode()
	call, err := c.Router(outsider).Foreground().Submit(t.Context(), 1, encoded, []byte("kept"), router.SubmitOptions{})
	if err == nil {
		_, err = call.Wait(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	assigned := func(sub ids.Subgroup) group.Assignment { return group.Assignment{Owns: sub == 1 || sub == 2} }
	mark := func(context.Context) (uint64, error) { return file + 1, nil }
	c.Calm(2)
	for range 2 {
		if err := c.Replica(2).Rewind(t.Context(), nil, group.Unknown, assigned, mark); err != nil {
			t.Fatal(err)
		}
	}
	c.PowerCycle(2)
	r := c.Replica(2)
	lost := func(sub ids.Subgroup, ino ids.Ino) bool {
		a, _ := contents.Stat(r.Index.At(sub, hlc.Latest), ino)
		return a.Lost
	}
	if r.State(1) != group.Owned || r.State(2) != group.Owned || r.State(3) != group.Absent {
		t.Errorf("the shards are in the states %v, %v and %v", r.State(1), r.State(2), r.State(3))
	}
	if lost(1, file) || !lost(1, file+1) || lost(1, file+2) || !lost(2, file) {
		t.Error("the wrong files are lost")
	}
	if _, err := c.Router(outsider).ReadLatest(index.NewScope(t.Context()), 1); !errors.Is(err, errs.Fenced) {
		t.Errorf("a router from before the rewind: %v", err)
	}
	state, err := c.Router(outsider+1).ReadLatest(index.NewScope(t.Context()), 1)
	if err != nil {
		t.Fatal(err)
	}
	if a, _ := contents.Stat(state, file); a.Size != 4 {
		t.Errorf("a new router finds %+v", a)
	}
}

// GR8: a replica that has missed the end of a move keeps no trace of it.
func TestRewindAfterAMissedEnd(t *testing.T) {
	const later = 9 // a move that is under way
	for _, c := range []struct {
		group    ids.Group // 2 is the source, and 3 the destination
		assigned group.Assignment
		want     group.ShardState
		move     uint64
	}{
		{2, group.Assignment{}, group.Absent, 2},
		{2, group.Assignment{Owns: true, Leaving: later}, group.Owned, 2},
		{2, group.Assignment{Leaving: later}, group.Sealed, later},
		{3, group.Assignment{}, group.Absent, 2},
		{3, group.Assignment{Owns: true}, group.Owned, 2},
	} {
		ctx, cluster := t.Context(), routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 1, Groups: 3})
		cluster.Move(2, 1)
		encoded := contents.Append{Ino: 7}.Encode()
		call, err := cluster.Router(2).Foreground().Submit(ctx, 1, encoded, []byte("data"), router.SubmitOptions{})
		if err == nil {
			_, err = call.Wait(ctx)
		}
		r, m := cluster.Replica(c.group), move.Spec{ID: 2, From: 2, To: 3, Shards: []ids.Subgroup{1}}
		assigned := func(sub ids.Subgroup) group.Assignment { return []group.Assignment{{}, c.assigned}[sub] }
		if err := errors.Join(err,
			move.Mover{Router: cluster.Router(2)}.Move(ctx, cluster.Replica(2), m, func(int64) {}, func(context.Context) error { return nil }),
			r.Rewind(ctx, nil, group.Unknown, assigned, func(context.Context) (uint64, error) { return 1, nil }),
		); err != nil {
			t.Fatal(err)
		}
		if r.State(1) != c.want || r.LastMove(1) != c.move || r.Importing(1) {
			t.Errorf("%+v: state %d after move %d (importing: %v)", c, r.State(1), r.LastMove(1), r.Importing(1))
		}
	}
}

// GR8: a replica that has missed a rewind of the namespace learns of it in its own.
func TestRewindAfterAMissedRevival(t *testing.T) {
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 1, Groups: 2})
	c.Move(2, 1)
	r := c.Replica(2)
	since := r.Engine.Progress().Time
	assigned := func(sub ids.Subgroup) group.Assignment { return group.Assignment{Owns: sub == 1, Mark: 7} }
	if err := r.Rewind(t.Context(), nil, since, assigned, func(context.Context) (uint64, error) { return 7, nil }); err != nil {
		t.Fatal(err)
	}
	if a, _ := contents.Stat(r.Application().ReadAt(r.Index, 1, since), 7); !a.Lost {
		t.Errorf("a file that may have been collected is %+v", a)
	}
}
