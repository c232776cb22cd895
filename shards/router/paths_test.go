package router_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
)

// onEveryPath runs a test of shard 1, which group g owns, with each kind of router.
func onEveryPath(t *testing.T, test func(t *testing.T, c *routertest.Cluster, r *router.Router, g ids.Group)) {
	for _, path := range []struct {
		name  string
		node  ids.NodeID
		owner ids.Group
	}{
		{"member of the only group", 1, 1},
		{"member of a later group", 2, 2},
		{"member of another group", 1, 2},
		{"no replica", filecluster.Outsider, 1},
	} {
		t.Run(path.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := filecluster.New(t, nil)
				if path.owner != group.First {
					c.Move(path.owner, 1)
				}
				test(t, c, c.Router(path.node), path.owner)
			})
		})
	}
}

// RT5: a sync covers the operations that are still corked or in flight, and waits for no timer.
func TestSyncCoversCallsInFlight(t *testing.T) {
	onEveryPath(t, func(t *testing.T, c *routertest.Cluster, r *router.Router, g ids.Group) {
		filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("a"))
		c.Calm(g)
		began, synced := time.Now(), make(chan error, 1)
		for _, text := range []string{"b", "c"} {
			if _, err := r.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, []byte(text), corked); err != nil {
				t.Fatal("an idle lane refuses an operation")
			}
		}
		if !r.SyncThen(func(err error) { synced <- err }, 1) {
			t.Fatal("the sync was refused")
		}
		if err := <-synced; err != nil || time.Since(began) >= shards.MaxCorkDelay {
			t.Fatalf("after %v of virtual time: %v", time.Since(began), err)
		}
		c.PowerCycle(g)
		if got := filecluster.ReadAll(t, r, 1); got != "abc" {
			t.Errorf("after a power failure the file has %q", got)
		}
	})
}

// A local replica corks an operation in whichever group it is, until Publish or for MaxCorkDelay.
func TestCorking(t *testing.T) {
	onEveryPath(t, func(t *testing.T, _ *routertest.Cluster, r *router.Router, _ ids.Group) {
		filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("a"))
		_, local := r.Locate(1)
		for _, release := range []func(){r.Publish, func() { time.Sleep(shards.MaxCorkDelay) }} {
			synctest.Wait()
			call := must(r.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, []byte("b"), corked))
			time.Sleep(shards.MaxCorkDelay * 3 / 4) // the second time, beyond the deadline of the first
			if synctest.Wait(); call.Ready() == local {
				t.Fatalf("local: %v, done: %v", local, call.Ready())
			}
			release()
			if synctest.Wait(); !call.Ready() {
				t.Fatal("the operation is still corked")
			}
		}
	})
}

// Every kind of read gives the same answer from a local replica and from a gateway.
func TestReadsOnEveryPath(t *testing.T) {
	onEveryPath(t, func(t *testing.T, _ *routertest.Cluster, r *router.Router, _ ids.Group) {
		resize := func(ino ids.Ino, size int64) hlc.Timestamp {
			return filecluster.Do(t, r, 1, contents.Truncate{Ino: ino, Size: size}.Encode()).Timestamp
		}
		_, first, second, _ := resize(5, 1), resize(6, 1), resize(6, 2), resize(7, 1)
		scope, from, to := index.NewScope(t.Context()), contents.AttrKey(1), contents.AttrKey(9)
		latest, past := must(r.ReadLatest(scope, 1)), must(r.ReadAt(scope, 1, first))
		var got []ids.Ino
		note := func(key []byte) bool { got = append(got, contents.Owner(key)); return true }
		expect := func(read string, want ...ids.Ino) {
			t.Helper()
			if !slices.Equal(got, want) || scope.ReadErr() != nil {
				t.Errorf("%s finds the files %v, want %v: %v", read, got, want, scope.ReadErr())
			}
			got = nil
		}
		latest.Scan(from, to, func(key, _ []byte) bool { return note(key) })
		expect("Scan", 5, 6, 7)
		past.Scan(from, to, func(key, _ []byte) bool { return note(key) })
		expect("Scan of the past", 5, 6)
		last, _, _ := past.Last(from, to)
		note(last)
		expect("Last of the past", 6)
		r.HistoryKeys(scope, 1, from, to, note)
		expect("HistoryKeys", 6)
		r.ChangedKeys(scope, 1, from, to, first, second, note)
		expect("ChangedKeys", 6)
	})
}

// Ask follows a subgroup that moves, and Visit runs only where the router uses a local replica.
func TestAskAndVisit(t *testing.T) {
	onEveryPath(t, func(t *testing.T, c *routertest.Cluster, r *router.Router, g ids.Group) {
		for node := ids.NodeID(1); node <= 3; node++ {
			c.Router(node).Gateway().Handle("group", func(_ context.Context, replica *group.Replica, _ []byte) ([]byte, error) {
				return fmt.Append(nil, replica.ID), nil
			})
		}
		for _, owner := range []ids.Group{g, 3} {
			if owner != g {
				c.Move(owner, 1)
			}
			if got := string(must(r.Ask(t.Context(), 1, "group", nil))); got != fmt.Sprint(owner) {
				t.Errorf("group %s answers for a shard of group %d", got, owner)
			}
			var visited ids.Group
			ok := r.Visit(1, func(replica *group.Replica, _ <-chan struct{}) { visited = replica.ID })
			if member := r == c.Router(ids.NodeID(owner)); ok != member || ok && visited != owner {
				t.Errorf("Visit = %v in group %d, for a shard of group %d", ok, visited, owner)
			}
		}
		if _, err := r.Ask(t.Context(), 1, "unknown", nil); errs.KindOf(err) != errs.NotSupported {
			t.Errorf("an unknown method: %v", err)
		}
	})
}

// With a timeout, only the calls on a group that is down fail, and only until it is back.
func TestTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 5 * time.Second
		c := routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: 2, Groups: 2, Router: router.Config{Query: filecluster.ReadFile, Timeout: timeout},
		})
		c.Move(2, 1)
		r := c.Router(filecluster.Outsider)
		filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("a"))
		must(0, r.Sync(t.Context()))
		r.OnDown(2)
		_, err := r.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, []byte("b"), plain)
		if waited, overdue := r.Outage(1); errs.KindOf(err) != errs.IO || waited < timeout || overdue == nil {
			t.Fatalf("after an outage of %v (%v): %v", waited, overdue, err)
		}
		filecluster.Do(t, r, 2, filecluster.AppendOp, []byte("elsewhere"))
		c.Reconnect(2, filecluster.Outsider)
		synctest.Wait()
		if waited, err := r.Outage(1); waited != 0 || err != nil || filecluster.ReadAll(t, r, 1) != "a" {
			t.Errorf("the outage goes on (%v, %v), or the refused write has taken effect", waited, err)
		}
	})
}

// RT5: the deletion of a group stops the routers that do not know whether it has kept their writes.
func TestDeletedGroup(t *testing.T) {
	for synced, want := range map[bool]errs.Kind{true: errs.OK, false: errs.Fenced} {
		synctest.Test(t, func(t *testing.T) {
			c := filecluster.NewSplit(t, nil)
			r := c.Router(filecluster.Outsider)
			filecluster.ReadAll(t, r, 1)
			time.Sleep(time.Second) // a new session syncs, and so makes the replica sync eagerly for a while
			if filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("a")); synced {
				must(0, r.Sync(t.Context()))
			}
			c.Hold(2, filecluster.Outsider)
			c.Move(3, 1)
			r.SetRoutes(router.Routes{Owner: r.Routes().Owner, Nodes: map[ids.Group][]ids.NodeID{1: {1}, 3: {3}}})
			if errs.KindOf(r.Err()) != want || synced && filecluster.ReadAll(t, r, 1) != "a" {
				t.Errorf("synced: %v; the router's error is %v", synced, r.Err())
			}
		})
	}
}

// RT2: what a router has read is durable before it writes to another group.
func TestWriteFollowsRead(t *testing.T) {
	onEveryPath(t, func(t *testing.T, c *routertest.Cluster, r *router.Router, g ids.Group) {
		c.Move(3, 2)
		writer := c.Router(filecluster.Outsider + 1)
		filecluster.ReadAll(t, r, 1)
		filecluster.ReadAll(t, writer, 1)
		time.Sleep(time.Second) // as in TestDeletedGroup
		cause := filecluster.Do(t, writer, 1, filecluster.AppendOp, []byte("cause"))
		filecluster.Do(t, r, 2, filecluster.AppendOp, []byte(filecluster.ReadAll(t, r, 1)))
		if durable := c.Replica(g).Engine.Progress().Durable; durable < cause.Version {
			t.Errorf("the cause has version %v, but only %v is durable", cause.Version, durable)
		}
	})
}
