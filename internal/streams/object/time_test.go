package object

import (
	"errors"
	"testing"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/streams/hub"
	"dfs/shards/router/routertest"
)

// A query refuses a time at which a clock was wrong. The object itself still opens.
func TestTimeInDoubt(t *testing.T) {
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 1, Groups: 1})
	h := hub.New(hub.Config{
		Self: 1, Incarnation: 1, Shards: 1, Router: c.Router(1),
		CheckTime: func(hlc.Timestamp) error { return errs.Invalid },
	})
	defer h.Close()
	h.Attach(c.Replica(1))
	n := New(Config{Dial: h.Dial})
	defer n.Close()
	typ, options := &Type{Name: "t"}, Options{}
	s, created, err := n.ensure(t.Context(), typ, "o", &options)
	if err != nil {
		t.Fatal(err)
	}
	shard := newObject(n, typ, "o", s, created, options).Shards()[0]
	if err := shard.settle(t.Context(), created); !errors.Is(err, errs.Invalid) {
		t.Errorf("got %v, want a refusal", err)
	}
}
