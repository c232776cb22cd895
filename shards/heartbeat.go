package shards

import (
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Members of an open view exchange heartbeats as counters in their rows. Heartbeats feed the
// failure detector, and their echoes renew the read lease.

// sendHeartbeat advances the time frontier to now and causes a push of the row, including updates
// that no peer was waiting for. wantEcho asks the peers to echo at once, not with their next push.
func (n *Node) sendHeartbeat(v *activeView, now hlc.Timestamp, wantEcho bool) {
	v.lastHeartbeat = now
	n.order.mc.PromiseFrontier(now)
	l := v.table.Layout()
	beat := v.table.Get(l.Heartbeat()) + 1
	v.sentAt[beat%heartbeatWindow] = n.cfg.Monotonic() // taken before any peer can see the heartbeat
	if wantEcho {
		v.table.Set(l.WantEcho(), beat)
	}
	v.table.Set(l.Heartbeat(), beat)
}

// receiveHeartbeats echoes new heartbeats, renews the read lease and notes full disks. It reports
// whether there was a new heartbeat.
func (n *Node) receiveHeartbeats(v *activeView) (received bool) {
	l, now := v.table.Layout(), n.cfg.Monotonic()
	peerFull := false
	for r, m := range v.Members {
		r := ids.Rank(r)
		if r == v.rank {
			continue
		}
		if beat := v.snap.Get(r, l.Heartbeat()); beat != v.heard[r] && !n.lease.shutDown[m] {
			v.heard[r] = beat
			n.detector.reset(m.Node)
			n.lease.grant(m, now)
			v.table.SetQuiet(l.Echo(r), beat)
			reading := v.snap.Get(r, l.WantEcho()) >= beat
			if reading {
				v.table.TouchFor(r)
			}
			v.trackReader(r, reading, &n.order.bulk)
			received = true
		}
		peerFull = peerFull || v.diskFull(r)
	}
	n.disks.peerFull.Store(peerFull)
	n.lease.renew(v)
	return received
}

// requestLease sends a heartbeat that asks for an immediate echo, unless one was just sent.
func (n *Node) requestLease() {
	if v := n.view; v.isOpen() {
		last := v.table.Get(v.table.Layout().WantEcho())
		if last == 0 || n.cfg.Monotonic()-v.sentAt[last%heartbeatWindow] > n.cfg.Heartbeat/8 {
			n.sendHeartbeat(v, n.wall.now(), true)
		}
	}
}

// ping sends a heartbeat message to the peers that do not see this node's row.
func (n *Node) ping() {
	for _, p := range n.peers() {
		if !n.view.isOpenWith(p) {
			n.send(p, n.disks.ping())
		}
	}
}
