package fsstore

import (
	"context"
	"errors"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

// fencer is a Cluster that only fences.
type fencer struct {
	Cluster
	c    *routertest.Cluster
	self ids.NodeID
}

func (f fencer) Fence(ctx context.Context, node ids.NodeID, incarnation uint32) error {
	return f.c.Fence(ctx, f.self, node, incarnation)
}

// newCluster returns a cluster with the namespace in group 1 and the data in group 2.
func newCluster(t *testing.T, dataSkew time.Duration) *routertest.Cluster {
	c := routertest.New(t, routertest.Config{
		App: fsmachine.Machine{}, Shards: 1, Groups: 3, Skew: map[ids.Group]time.Duration{3: dataSkew},
		Router: router.Config{Query: Query},
	})
	c.Move(2, 0)
	c.Move(3, 1)
	s := newStore(c, 1)
	do(t, s, 0, namespace.Init{}.Encode())
	do(t, s, 0, namespace.Create{Parent: ids.RootIno, Name: "f", Mode: 0o100644}.Encode())
	return c
}

const file ids.Ino = 2

func newStore(c *routertest.Cluster, node ids.NodeID) *Store {
	r := c.Router(node)
	return New(Config{
		Router: r, Cluster: fencer{c: c, self: node}, Self: node, Incarnation: 2, Shards: 1,
		Clock: clock.New(clock.Machine(time.Now), clock.State{}),
	})
}

func try(t *testing.T, s *Store, sub ids.Subgroup, op []byte, data ...[]byte) (state.Result, error) {
	var call state.Call
	var err error
	if data == nil {
		call, err = s.Submit(t.Context(), sub, op, state.SubmitOptions{})
	} else {
		decoded, _ := contents.Decode(op)
		at, isWrite := decoded.(contents.Write)
		w := outbox.Write{File: new(outbox.File), Ino: file, Off: at.Off, Data: data[0], Append: !isWrite}
		call, err = s.outbox.Write(t.Context(), w)
	}
	if err != nil {
		return state.Result{}, err
	}
	return call.Wait(t.Context())
}

func do(t *testing.T, s *Store, sub ids.Subgroup, op []byte, data ...[]byte) state.Result {
	t.Helper()
	res, err := try(t, s, sub, op, data...)
	if err != nil || res.Kind != errs.OK {
		t.Fatalf("operation on subgroup %d: %v, %v", sub, res.Kind, err)
	}
	return res
}

// Both ways of taking a lock fence its holder in a group that knows nothing of locks. A mount
// without locks is left alone.
func TestRevocationFences(t *testing.T) {
	owner := locks.Owner{Node: 8, Incarnation: 2, ID: 1}
	write := contents.Append{Ino: file}.Encode()
	for _, revoke := range []namespace.Op{
		locks.Unlock{Ino: file, Owner: owner, End: 9}, locks.ReleaseNode{Node: 8, Incarnation: 2},
	} {
		c := newCluster(t, 0)
		holder, taker := newStore(c, 8), newStore(c, 9)
		do(t, taker, 0, revoke.Encode())
		do(t, holder, 0, locks.SetLock{Ino: file, Lock: locks.Lock{Owner: owner, End: 9}}.Encode())
		do(t, holder, 1, write, []byte("under the lock"))
		if _, err := taker.Submit(t.Context(), 0, revoke.Encode(), state.SubmitOptions{NoWait: true}); err == nil {
			t.Errorf("%T was submitted without a fence", revoke)
		}
		do(t, taker, 0, revoke.Encode())
		if _, err := try(t, holder, 1, write, []byte("too late")); !errors.Is(err, errs.Fenced) {
			t.Errorf("write after %T: %v, want %v", revoke, err, errs.Fenced)
		}
	}
}

// A snapshot agrees with real time, whichever way the clocks differ, even for a writer that
// never reads the namespace.
func TestSnapshotSpansGroups(t *testing.T) {
	for _, skew := range []time.Duration{-time.Second, time.Second} {
		c := newCluster(t, skew)
		writer, taker := newStore(c, 8), newStore(c, 9)
		write := contents.Append{Ino: file}.Encode()
		do(t, writer, 1, write, []byte("before"))
		at := do(t, taker, 0, retain.Snapshot{Name: "s"}.Encode()).Timestamp
		do(t, writer, 1, write, []byte(" and after"))
		r, err := taker.ReadAt(index.NewScope(t.Context()), 1, at)
		if err != nil {
			t.Fatal(err)
		}
		p := make([]byte, 64)
		if n, err := taker.ReadFile(t.Context(), r, file, 0, p); err != nil || string(p[:n]) != "before" {
			t.Errorf("skew %v: the snapshot has %q, %v", skew, p[:n], err)
		}
	}
}
