package guard

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/gateway"
)

// GD5, GD6: at any gateway, a pin keeps a deleted file readable, and gives no access to a file outside.
func TestPins(t *testing.T) {
	for _, beginsWithAll := range []bool{false, true} {
		w := newWorld(t)
		inside, outside := w.create("/home/open", namespace.Regular), w.create("/secret/open", namespace.Regular)
		then, both := w.now, []ids.Ino{inside, outside}
		slices.Sort(both)
		pin := func(p retention.Pin) {
			op := retain.SetPins{Node: client, Pins: retention.Pins{p}}
			if kind := w.submit(w.grant(2), gateway.Request{Op: op.Encode()}); kind != ok {
				t.Fatalf("%+v: %v", p, kind)
			}
		}
		expect := func(when string, want bool) {
			if in, out := w.mayRead(w.grant(2), inside, then), w.mayRead(w.grant(2), outside, then); in != want || out {
				t.Errorf("%s (all at first: %v): readable inside: %v, outside: %v", when, beginsWithAll, in, out)
			}
		}
		if beginsWithAll {
			pin(retention.Pin{At: then, All: true})
		} else {
			pin(retention.Pin{At: then, Inos: both})
		}
		w.unlink("/home/open")
		w.reap(inside)
		w.do(0, retain.SetPolicy{Policy: retention.Policy{All: time.Second}}, 0)
		w.now += hlc.Timestamp(time.Minute)
		w.do(0, retain.Thin{Now: w.now}, 0)
		expect("expired", true)
		pin(retention.Pin{At: then, Inos: both})
		expect("pinned again", true)
		pin(retention.Pin{At: then})
		expect("released", false)
	}
}

// A pin that takes too many steps to check loses no file.
func TestPinBeyondSteps(t *testing.T) {
	w := newWorld(t)
	c := &check{Guard: w.grant(2), ctx: index.NewScope(t.Context()), fresh: true}
	c.now = c.newView(w.Applied(c.ctx, ids.Namespace), true)
	pins := retention.Pins{{At: w.now, Inos: []ids.Ino{w.inos["/home/sub"]}}}
	encoded, err := c.setPins(retain.SetPins{Node: client, Pins: pins})
	if op, _ := namespace.Decode(encoded); err != nil || !op.(retain.SetPins).Pins[0].All {
		t.Errorf("got %+v, %v", op, err)
	}
}
