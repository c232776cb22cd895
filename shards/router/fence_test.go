package router_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
)

// staleFences is a registry that fences the outsider, and whose local copies never hear of that.
type staleFences struct{ skipped atomic.Uint32 }

func (f *staleFences) List(_ context.Context, current bool) ([]group.Fence, error) {
	if !current {
		return nil, nil
	}
	return []group.Fence{{Origin: filecluster.Outsider, Mount: 2}, {Origin: group.SkipCounter, Mount: f.skipped.Load()}}, nil
}

func (f *staleFences) Skip(context.Context) (uint32, error) { return f.skipped.Add(1), nil }

// RT10: a fence does not wait for a group that the fencing node cannot reach. Another router, which
// has been using that group all along, brings the fence there before its next write.
func TestFenceSkipsGroup(t *testing.T) {
	c := routertest.New(t, routertest.Config{
		App: fsmachine.Machine{}, Shards: 1, Groups: 3,
		Router: router.Config{Query: filecluster.ReadFile, Fences: &staleFences{}},
	})
	c.Move(2, 0)
	c.Move(3, 1)
	old, next := c.Router(filecluster.Outsider), c.Router(filecluster.Outsider+1)
	filecluster.Do(t, old, 1, filecluster.AppendOp, []byte("old "))
	filecluster.Do(t, next, 1, filecluster.AppendOp, []byte("before "))

	c.Hold(1, 3)
	if err := c.Router(1).Fence(t.Context(), filecluster.Outsider, 2); err != nil {
		t.Fatal(err)
	}
	filecluster.Do(t, next, ids.Namespace, locks.NoOp()) // in place of a lock
	filecluster.Do(t, next, 1, filecluster.AppendOp, []byte("next"))
	_, err := must(old.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, []byte("late"), plain)).Wait(t.Context())
	if got := filecluster.ReadAll(t, next, 1); !errors.Is(err, errs.Fenced) || got != "old before next" {
		t.Errorf("append after the fence: %v, and the file has %q", err, got)
	}
}

// RT10: a client knows a count of skips that a forced recovery has taken from the registry. No gateway can give that
// count to its group, so the client must stop, and not ask for sessions for ever.
func TestClientKnowsLostSkips(t *testing.T) {
	fences := &staleFences{}
	c := routertest.New(t, routertest.Config{
		App: fsmachine.Machine{}, Shards: 1, Groups: 3,
		Router: router.Config{Query: filecluster.ReadFile, Fences: fences},
	})
	c.Move(2, 0)
	c.Move(3, 1)
	c.Hold(1, 3)
	if err := c.Router(1).Fence(t.Context(), filecluster.Outsider, 2); err != nil {
		t.Fatal(err)
	}
	client := c.Router(ids.ClientID(1))
	filecluster.Do(t, client, ids.Namespace, locks.NoOp())

	fences.skipped.Store(0)
	call, err := client.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, []byte("x"), plain)
	if err == nil {
		_, err = call.Wait(t.Context())
	}
	if !errors.Is(err, errs.Fenced) {
		t.Errorf("a write to the group that lacks the count: %v, want a fence", err)
	}
}
