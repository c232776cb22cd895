package shards

import (
	"net/netip"
	"slices"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/sst"
	"dfs/views"
)

// heartbeatWindow is the number of recent heartbeats whose echoes can renew the read lease.
const heartbeatWindow = 64

// activeView is an installed view and its shared state table. It is first installed, then opening,
// open, wedged and trimmed.
type activeView struct {
	views.View
	rank  ids.Rank // this node's rank
	table *sst.Table
	snap  *sst.Snapshot // the table as of the current step

	mustAwaitLeases bool // an excluded node may still hold a read lease
	opening         bool // all members have installed the view; it opens when old leases expire
	open            bool // operations flow
	trimmed         bool // the final deliveries are done

	lastHeartbeat hlc.Timestamp                  // wall time of this node's last heartbeat
	sentAt        [heartbeatWindow]time.Duration // monotonic send times, indexed by heartbeat number
	heard         []uint64                       // per rank: the last heartbeat seen
	readStreak    []int                          // per rank: consecutive heartbeats that reported reads
	lags          lagHistory
}

// isOpen reports whether operations flow. v may be nil.
func (v *activeView) isOpen() bool { return v != nil && v.open }

// isOpenWith reports whether this node exchanges rows with p. v may be nil.
func (v *activeView) isOpenWith(p ids.NodeID) bool { return v.isOpen() && v.Rank(p) >= 0 }

// openEverywhere reports whether every other member has opened the view, as its heartbeat proves.
func (v *activeView) openEverywhere() bool {
	return v.countPeers(func(r ids.Rank) bool { return v.heard[r] == 0 }) == 0
}

// countPeers returns how many of the other members satisfy match.
func (v *activeView) countPeers(match func(ids.Rank) bool) (count int) {
	for r := range v.Members {
		if r := ids.Rank(r); r != v.rank && match(r) {
			count++
		}
	}
	return count
}

func (v *activeView) memberIDs() (nodes []ids.NodeID) {
	for _, m := range v.Members {
		nodes = append(nodes, m.Node)
	}
	return nodes
}

// diskFull reports whether a member's disk is full. Columns only grow, so the flag is the parity of
// a counter.
func (v *activeView) diskFull(r ids.Rank) bool {
	return v.snap.Get(r, v.table.Layout().DiskFull())%2 == 1
}

// setDiskFull updates this node's flag if v is open. v may be nil.
func (v *activeView) setDiskFull(full bool) {
	if !v.isOpen() {
		return
	}
	column := v.table.Layout().DiskFull()
	if count := v.table.Get(column); (count%2 == 1) != full {
		v.table.Set(column, count+1)
	}
}

// pushRow sends this node's row to every member for which it has changed.
func (v *activeView) pushRow(fab fabric.Fabric) {
	if !v.table.Dirty() {
		return
	}
	for r, m := range v.Members {
		if ids.Rank(r) != v.rank && v.table.DirtyFor(ids.Rank(r)) {
			fab.WriteWords(m.Node, tableRegion(v.ID), v.table.RowOffset(), v.table.Row())
		}
	}
	v.table.Pushed()
	fab.Flush()
}

// relayMode resolves the configured mode. A loopback address means that all nodes share one machine
// and its CPUs, so relaying would relieve no link.
func (v *activeView) relayMode(configured Relay) Relay {
	isLoopback := func(p views.Peer) bool {
		addr, err := netip.ParseAddrPort(p.Addr)
		return err == nil && addr.Addr().IsLoopback()
	}
	if (configured == "" || configured == multicast.RelayAuto) && slices.ContainsFunc(v.Nodes, isLoopback) {
		return multicast.RelayOff
	}
	return configured
}
