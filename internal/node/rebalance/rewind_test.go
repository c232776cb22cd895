package rebalance

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/move"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

// If the destination of a reverted move may have served, the source does not pass for current: the
// files that it has missed are lost rather than empty, and a namespace reuses no inode number.
func TestRevertRewindsTheSource(t *testing.T) {
	const lastRewind = 1 << 30 // the mark of an earlier one, which the source has missed
	for _, c := range []struct {
		moved, lossy []ids.Subgroup
		served       bool
	}{
		{[]ids.Subgroup{1}, nil, false},
		{[]ids.Subgroup{1}, []ids.Subgroup{1}, true},
		{[]ids.Subgroup{ids.Namespace, 1}, []ids.Subgroup{2}, true},
	} {
		check := func(err error) {
			if t.Helper(); err != nil {
				t.Fatalf("%+v: %v", c, err)
			}
		}
		ctx, cluster := t.Context(), routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 2, Groups: 2})
		r, source, client := cluster.Router(1), cluster.Replica(group.First), new(registry.Memory).NewClient()
		call, err := r.Foreground().Submit(ctx, ids.Namespace, namespace.Init{}.Encode(), nil, router.SubmitOptions{})
		check(err)
		_, err = call.Wait(ctx)
		check(err)
		unsealed := source.Engine.Progress().Time
		check((move.Mover{Router: r}).Move(ctx, source, move.Spec{ID: 1, From: 1, To: 2, Shards: c.moved}, func(int64) {},
			func(context.Context) error { return nil }))

		controller := New(Config{
			Settings: Settings{Self: 1, Shards: 2}, Root: source.Engine, Registry: client, Router: r,
			Clock: time.Now, Monotonic: func() time.Duration { return 0 }, Logger: slog.New(slog.DiscardHandler),
		})
		task := placement.Move{ID: 1, From: 1, To: 2, Shards: c.moved, Phase: placement.Reverting, Served: c.served}
		check(controller.updateLayout(ctx, func(l *placement.Layout) error {
			l.Moves, l.Mark = []placement.Move{task}, lastRewind
			return nil
		}))
		for range 2 { // the step may be repeated
			check(controller.mover.perform(ctx, source, &job{task: task}))
		}
		for sub := ids.Subgroup(1); sub <= 2; sub++ {
			a, _ := contents.Stat(source.Index.At(sub, hlc.Latest), 1)
			if source.State(sub) != group.Owned || a.Lost != slices.Contains(c.lossy, sub) {
				t.Errorf("%+v: shard %d is in state %d, and its missing file is %+v", c, sub, source.State(sub), a)
			}
			// The last rewind of the namespace may have brought back a version that the shard had collected.
			if a, _ = contents.Stat(source.Application().ReadAt(source.Index, sub, unsealed), 1); a.Lost != slices.Contains(c.lossy, sub) {
				t.Errorf("%+v: before the move, the missing file of shard %d is %+v", c, sub, a)
			}
		}
		s, _ := controller.current()
		last := uint64(namespace.LastInode(source.Index.At(ids.Namespace, hlc.Latest)))
		if c.moved[0] == ids.Namespace && (last < 2*lastRewind || s.Layout.Mark != last) {
			t.Errorf("%+v: the last inode is %d, and the layout has the mark %d", c, last, s.Layout.Mark)
		}
	}
}

// A rewind of the namespace does not wait for a group that has lost its shard to another.
func TestReviveFollowsAShard(t *testing.T) {
	cluster := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 1, Groups: 3})
	cluster.Move(2, 1)
	controller := New(Config{Router: cluster.Router(1), Registry: new(registry.Memory).NewClient()})
	held, done := cluster.Hold(1, 2), make(chan error)
	go func() { done <- controller.Revive(t.Context(), []ids.Subgroup{1}, 7) }()
	<-held
	cluster.Move(3, 1)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if a, _ := contents.Stat(cluster.Replica(3).Index.At(1, hlc.Latest), 7); !a.Lost {
		t.Errorf("the new owner has not heard of the rewind: %+v", a)
	}
}

// A rewind of the namespace waits for a group that is down, even if the calls of the mount do not.
func TestReviveOutlastsTheTimeout(t *testing.T) {
	const outsider = 9
	cluster := routertest.New(t, routertest.Config{
		App: fsmachine.Machine{}, Shards: 1, Groups: 2, Router: router.Config{Timeout: 3 * time.Second},
	})
	cluster.Move(2, 1)
	r, done := cluster.Router(outsider), make(chan error, 1)
	cluster.Hold(outsider, 2)
	if _, err := r.ReadLatest(index.NewScope(t.Context()), 1); errs.KindOf(err) != errs.IO {
		t.Fatalf("a read of a group that is down: %v", err)
	}
	controller := New(Config{Router: r, Registry: new(registry.Memory).NewClient()})
	go func() { done <- controller.Revive(t.Context(), []ids.Subgroup{1}, 7) }()
	time.Sleep(100 * time.Millisecond) // Revive must go on waiting, which no event shows
	cluster.Reconnect(outsider, 2)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}
