package multicast

import (
	"fmt"

	"dfs/internal/leaf/hlc"
	"dfs/sst"
)

// TimeFrontier returns the timestamp up to which the local state is final: every message at or
// before it is logged and applied, and no more will be delivered (M8). It never decreases.
func (g *Group) TimeFrontier() hlc.Timestamp {
	least := hlc.Latest
	for i := range g.members {
		m := &g.members[i]
		t := m.frontier
		// The promise covers only future messages; queued ones may be older. Their stamps ascend,
		// so checking the first is enough. Nulls have no stamp (M6).
		if m.q.logged < m.q.last {
			t = min(t, m.q.at(m.q.logged).time-1)
		}
		least = min(least, t)
	}
	g.timeFrontier = max(g.timeFrontier, g.loggedTime, least)
	return g.timeFrontier
}

// PromiseFrontier promises all peers that this member's future stamps will be later than now (M8).
// It does nothing if the group is wedged (M4).
func (g *Group) PromiseFrontier(now hlc.Timestamp) {
	if g.wedged {
		return
	}
	g.clock.Observe(now)
	if g.promise(g.clock.Last()) {
		g.table.Touch()
	}
}

// promise raises the local Frontier to t without requesting a push, and reports whether it
// increased. The clock must already have reached t.
func (g *Group) promise(t hlc.Timestamp) bool {
	own := &g.members[g.self]
	if t <= own.frontier {
		return false
	}
	own.frontier = t
	return g.table.SetQuiet(g.col.frontier, uint64(t))
}

// WantFrontier raises the local Frontier to t and asks all peers to do so immediately. t must be
// within Config.MaxAhead of their clocks. TimeFrontier reaches t once all have responded and their
// earlier messages are applied locally.
func (g *Group) WantFrontier(t hlc.Timestamp) {
	if g.wedged || t <= g.timeFrontier {
		return
	}
	if old := g.table.Get(g.col.wantFrontier); uint64(t) > old {
		g.table.Set(g.col.wantFrontier, uint64(t))
	}
	g.clock.Observe(t)
	g.promise(t)
}

// updateFrontiers records the peers' frontiers and answers their WantFrontier requests. It also
// piggybacks a fresh promise on any push to all peers.
func (g *Group) updateFrontiers(s *sst.Snapshot, now hlc.Timestamp) {
	own := &g.members[g.self]
	wanted := hlc.Timestamp(0)
	for i := range g.members {
		if m := &g.members[i]; i != g.self {
			m.frontier = max(m.frontier, hlc.Timestamp(s.Get(m.rank, g.col.frontier)))
			wanted = max(wanted, hlc.Timestamp(s.Get(m.rank, g.col.wantFrontier)))
		}
	}
	if wanted > own.frontier {
		g.clock.Observe(wanted)
		g.PromiseFrontier(now)
	} else if g.table.DirtyForAll() {
		// Every peer must learn of a promise, because a later request for it gets no reply.
		g.clock.Observe(now)
		g.promise(g.clock.Last())
	}
}

// SetPersisted records that all messages up to seq are durable locally, and requests a push to the
// peers that wait for this. It panics if seq has not been passed to Logged.
func (g *Group) SetPersisted(seq Seq) {
	if seq > g.logged {
		panic(fmt.Sprintf("multicast: M10: persisted up to %d, logged up to %d", seq, g.logged))
	}
	old := Seq(g.table.Get(g.col.persisted))
	if !g.table.SetQuiet(g.col.persisted, uint64(seq)) {
		return
	}
	for i := range g.members {
		if m := &g.members[i]; m.wantPersisted > old {
			g.table.TouchFor(m.rank)
		}
	}
}

// PersistedByAll returns the sequence number up to which all members have persisted, as of the last
// Step.
func (g *Group) PersistedByAll() Seq {
	return min(g.minPeerPersisted, Seq(g.table.Get(g.col.persisted)))
}

// WantPersisted asks all members to persist the messages up to seq promptly.
func (g *Group) WantPersisted(seq Seq) {
	if uint64(seq) > g.table.Get(g.col.wantPersisted) {
		g.table.Set(g.col.wantPersisted, uint64(seq))
	}
}

// WillWantPersisted is like WantPersisted, for the messages that the next Step publishes. The request
// piggybacks on the push that announces them, so receivers can sync without further delay. It lapses if
// there are none: a request that no peer has seen would make WantPersisted omit its push.
//
// seq assumes that no other member sends meanwhile. A request that falls short costs another push, so
// this one allows for one message from each peer that has lately waited for persistence too.
func (g *Group) WillWantPersisted(seq Seq) {
	for i := range g.members {
		if wants := g.members[i].wantPersisted; wants > 0 && wants+Seq(len(g.members)) > g.seq {
			seq++
		}
	}
	g.willWant = seq
}

// NeedsSync reports whether a member waits for messages that are logged locally but not yet
// durable. If so, the caller syncs the log and calls SetPersisted. Nulls are not logged and never
// need a sync (M6).
func (g *Group) NeedsSync() bool {
	persisted := g.table.Get(g.col.persisted)
	return uint64(g.logged) > persisted && max(uint64(g.wantedSeq), g.table.Get(g.col.wantPersisted)) > persisted
}

// updatePersistence records the peers' Persisted and WantPersisted columns. It also runs while the
// group is wedged.
func (g *Group) updatePersistence(s *sst.Snapshot) {
	least := Seq(none)
	for i := range g.members {
		m := &g.members[i]
		if i == g.self {
			continue
		}
		least = min(least, Seq(s.Get(m.rank, g.col.persisted)))
		wants := Seq(s.Get(m.rank, g.col.wantPersisted))
		if wants > m.wantPersisted && Seq(g.table.Get(g.col.persisted)) > m.wantPersisted {
			g.table.TouchFor(m.rank) // progress past its previous request was not pushed
		}
		m.wantPersisted = wants
		g.wantedSeq = max(g.wantedSeq, wants)
	}
	g.minPeerPersisted = least
}
