package remote

import (
	"context"
	"testing"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/versionlog"
)

func TestCall(t *testing.T) {
	const where Method[string, ids.Group] = "where"
	entered, moved := make(chan struct{}), make(chan struct{})
	c := routertest.New(t, routertest.Config{
		App: fsmachine.Machine{}, Shards: 1, Groups: 2,
		OnStart: func(r *router.Router, _ *group.Replica, _ *versionlog.Log) {
			where.Handle(r, func(_ context.Context, r *group.Replica, q string) (ids.Group, error) {
				if q == "fail" {
					return 0, hint.Add(errs.New(errs.Unavailable, "not now"), "try later")
				}
				if r.ID == group.First {
					close(entered)
					<-moved
				}
				return r.ID, nil
			})
		},
	})
	caller, answer := c.Router(9), make(chan ids.Group)
	_, err := where.Call(t.Context(), caller, 2, "fail")
	if errs.KindOf(err) != errs.Unavailable || err.Error() != "not now" || hint.Of(err) != "try later" {
		t.Errorf("error %q with hint %q", err, hint.Of(err))
	}
	if _, err := where.Call(t.Context(), caller, 2, "", ids.Namespace); errs.KindOf(err) != errs.Moved {
		t.Errorf("call to a group that lacks the subgroup: %v", err)
	}
	go func() {
		g, _ := where.CallNamespace(t.Context(), caller, "")
		answer <- g
	}()
	<-entered
	c.Move(2, ids.Namespace)
	close(moved)
	if g := <-answer; g != 2 {
		t.Errorf("group %d answered after the move", g)
	}
}

// A response may be longer than a message.
func TestLongResponse(t *testing.T) {
	const count Method[int, []int] = "count"
	c := routertest.New(t, routertest.Config{
		App: fsmachine.Machine{}, Shards: 1, Groups: 1,
		OnStart: func(r *router.Router, _ *group.Replica, _ *versionlog.Log) {
			count.Handle(r, func(_ context.Context, _ *group.Replica, n int) (all []int, _ error) {
				for i := range n {
					all = append(all, i<<40)
				}
				return all, nil
			})
		},
	})
	const n = 200_000
	all, err := count.CallNamespace(t.Context(), c.Router(9), n)
	if err != nil || len(all) != n || all[n-1] != (n-1)<<40 {
		t.Errorf("%d numbers, %v", len(all), err)
	}
}
