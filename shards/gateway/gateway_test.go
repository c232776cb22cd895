package gateway_test

import (
	"bytes"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/guard"
	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
)

// denyAll is a Guard that authorizes nothing.
var denyAll = funcGuard(func(gateway.Request) (gateway.Permit, error) { return gateway.Permit{}, errs.AccessDenied })

// RT7: whatever a client without rights sends within a session, the group and its files are
// unharmed.
func FuzzGateway(f *testing.F) {
	for _, b := range routertest.Requests() {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, msg []byte) {
		c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 3, Groups: 1})
		r := c.Router(1)
		filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("data"))
		before := contents.Digest(r.Applied(index.NewScope(t.Context()), 1))
		peer := r.Gateway().Accept(filecluster.Outsider, denyAll, (*buffers.Ref).Release)
		defer peer.Close()
		if err := peer.Handle(routertest.Requests()[0]); err != nil {
			t.Fatal(err)
		}
		if err := peer.Handle(bytes.Clone(msg)); err != nil && !errors.Is(err, errs.Corrupt) && !errors.Is(err, errs.AccessDenied) {
			t.Fatal(err)
		}
		filecluster.Do(t, r, 2, filecluster.AppendOp, []byte("after"))
		if contents.Digest(r.Applied(index.NewScope(t.Context()), 1)) != before || !r.Colocated(1) ||
			len(group.Entries(c.Replica(1).Index)) > 0 {
			t.Fatal("an unauthorized request changed the state")
		}
	})
}

// RT7: whatever a client with full rights sends, the replica keeps running and its state is valid.
func FuzzGuardedGateway(f *testing.F) {
	for _, b := range routertest.Requests() {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, msg []byte) {
		var running atomic.Int32
		c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 3, Groups: 1, Router: router.Config{
			Query: fsstore.Query, Scheduler: &tasks.Scheduler{
				Spawn: func(fn func()) { running.Add(1); go func() { fn(); running.Add(-1) }() },
				Await: func(func() bool) {}, // the router then blocks by itself
			},
		}})
		r := c.Router(1)
		filecluster.Do(t, r, 0, namespace.Init{}.Encode())
		filecluster.Do(t, r, 0, namespace.Create{Parent: ids.RootIno, Name: "f", Mode: namespace.Regular.Mode()}.Encode())
		filecluster.Do(t, r, ids.ShardOf(2, 3), contents.Append{Ino: 2}.Encode(), []byte("data"))
		peer := r.Gateway().Accept(filecluster.Outsider, guard.New(guard.Config{
			Format: r.Format,
			Client: filecluster.Outsider, Incarnation: 1, State: r, Shards: 3, Now: time.Now,
		}), (*buffers.Ref).Release)
		defer peer.Close()
		_, _ = peer.Handle(routertest.Requests()[0]), peer.Handle(bytes.Clone(msg))
		for running.Load() > 0 {
			time.Sleep(100 * time.Microsecond)
		}
		filecluster.Do(t, r, 0, locks.NoOp())
		namespace.Check(r.Applied(index.NewScope(t.Context()), 0), func(problem string) { t.Error(problem) })
		for sub := range ids.Subgroup(3) {
			contents.Check(r.Applied(index.NewScope(t.Context()), sub+1), func(problem string) { t.Error(problem) })
		}
	})
}
