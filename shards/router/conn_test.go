package router

import (
	"testing"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/wire"
)

// RT5: what another node has seen of a later view does not hide a version that a crash may have lost.
func TestUnconfirmedVersion(t *testing.T) {
	v := ids.MakeVersion
	for _, test := range []struct{ durable, seen, adopted, want ids.Version }{
		{v(1, 5), v(1, 5), v(1, 4), 0},
		{v(1, 5), v(1, 7), v(1, 6), v(1, 7)},
		{v(1, 5), v(1, 7), v(1, 9), v(1, 9)},
		{v(1, 5), v(1, 5), v(2, 1), v(2, 1)},
		{v(1, 5), v(1, 7), v(2, 1), v(1, 7)},
	} {
		c := conn{durable: test.durable, seen: test.seen, adopted: test.adopted}
		if got := c.unconfirmedLocked(); got != test.want {
			t.Errorf("RT5: %+v: the next session checks version %v", test, got)
		}
	}
}

// SetClock sets the timestamp that the router sends with its requests.
func (r *Router) SetClock(t hlc.Timestamp) { r.clock.Store(int64(t)) }

func TestPeerQueryCarriesNoDependencies(t *testing.T) {
	r := new(Router)
	r.cfg.Send = func(ids.NodeID, *buffers.Ref) {}
	r.table.Store(&table{conns: []*conn{nil}})
	lane := r.Programs()
	lane.router = r
	lane.id = wire.ProgramsLane
	lane.dependLocked(new(conn), 1)
	for verb, want := range map[wire.Verb]int{wire.VerbNodeCall: 1, wire.VerbNodeQuery: 0} {
		m := &wire.NodeMessage{Verb: verb}
		(&nodeCalls{router: r}).sendLocked(2, m)
		if len(m.Depends) != want {
			t.Errorf("verb %d carries %v", verb, m.Depends)
		}
	}
}
