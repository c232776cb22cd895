package shards

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/versionlog/record"
)

// Readers of data wait for every node that should have it, and hear that it is lost once all of them have said so. Of damaged
// data that is as true as of data that is not here.
func TestWaitsForKeepers(t *testing.T) {
	f := &silentFabric{}
	n, now := alone(t, f, 3)
	n.homes = homes{has: map[ids.NodeID][]bool{2: {true, true}, 3: {true, true}}}
	data := []byte("data that others keep")
	head := record.Build(make([]byte, record.Size(2, len(data))), record.Header{Kind: record.Op, Version: 7, Subgroup: 1}, []byte("op"), data).Hollowed()
	w := &unitRead{answer: newAnswer(), key: unitKey{7, 0}, head: head, sub: 1, size: len(data)}
	r := &repair{answer: newAnswer(), version: 8, sub: 1}
	// deny has the nodes that there are links to say for a while that they do not have what they are asked for.
	deny := func(peers ...ids.NodeID) {
		t.Helper()
		for range 10 * time.Minute / n.cfg.Heartbeat {
			*now += n.cfg.Heartbeat
			n.Step()
			for len(f.sent) > 0 {
				msg := f.sent[0]
				f.sent = f.sent[1:]
				for _, p := range peers {
					var err error
					switch msg[0] {
					case forReadWanted:
						err = n.onRead(p, append(slices.Clone(msg[firstByte:firstByte+8]), readMissing))
					case forCopy:
						err = n.onCopy(p, msg[firstByte:])
					}
					if err != nil {
						t.Fatal(err)
					}
				}
			}
		}
	}
	n.startRead(w)
	n.startRepair(r)
	deny()
	come(n, 2)
	deny(2)
	if w.over() || r.over() {
		t.Fatalf("while node 3 is away readers hear that data is lost: %v, %v", w.err, r.err)
	}
	if away := n.status().Awaited; !slices.Equal(away, []ids.NodeID{3}) {
		t.Errorf("readers wait for nodes %v, want 3", away)
	}
	come(n, 3)
	deny(2, 3)
	if !w.over() || errs.KindOf(w.err) != errs.IO || !r.over() || errs.KindOf(r.err) != errs.Unavailable {
		t.Errorf("when nobody has the data, readers hear %v, %v", w.err, r.err)
	}

	// Who gave up is forgotten.
	w, r = &unitRead{answer: newAnswer(), key: unitKey{7, 0}, head: head, sub: 1, size: len(data)}, &repair{answer: newAnswer(), version: 8, sub: 1}
	n.startRead(w)
	n.startRepair(r)
	w.left.Store(true)
	r.left.Store(true)
	deny()
	if len(n.reads)+len(n.repairs) > 0 {
		t.Errorf("%d reads and %d repairs are left that nobody waits for", len(n.reads), len(n.repairs))
	}
}
