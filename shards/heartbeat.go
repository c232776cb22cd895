package shards

import (
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/capacity"
)

// heartbeats exchanges heartbeats with the members of an open view, as counters in their rows. They
// feed the failure detector, and their echoes renew the read lease.
type heartbeats struct {
	cfg      *Config
	order    *order
	lease    *readLease
	detector *failureDetector
	disks    *capacity.Monitor
}

// send advances the time frontier to now and causes a push of the row, including updates
// that no peer was waiting for. wantEcho asks the peers to echo at once, not with their next push.
func (h *heartbeats) send(v *activeView, now hlc.Timestamp, wantEcho bool) {
	v.lastHeartbeat = now
	h.order.mc.PromiseFrontier(now)
	l := v.table.Layout()
	beat := v.table.Get(l.Heartbeat()) + 1
	v.sentAt[beat%heartbeatWindow] = h.cfg.Monotonic() // taken before any peer can see the heartbeat
	if wantEcho {
		v.table.Set(l.WantEcho(), beat)
	}
	v.table.Set(l.Heartbeat(), beat)
}

// receive echoes new heartbeats, renews the read lease and notes full disks. It reports
// whether there was a new heartbeat.
func (h *heartbeats) receive(v *activeView) (received bool) {
	l := v.table.Layout()
	now := h.cfg.Monotonic()
	peerFull := false
	for r, m := range v.Members {
		r := ids.Rank(r)
		if r == v.rank {
			continue
		}
		if beat := v.snap.Get(r, l.Heartbeat()); beat != v.heard[r] && !h.lease.shutDown[m] {
			v.heard[r] = beat
			h.detector.reset(m.Node)
			h.lease.grant(m, now)
			v.table.SetQuiet(l.Echo(r), beat)
			reading := v.snap.Get(r, l.WantEcho()) >= beat
			if reading {
				v.table.TouchFor(r)
			}
			v.trackReader(r, reading, &h.order.bulk)
			received = true
		}
		peerFull = peerFull || v.diskFull(r)
	}
	h.disks.SetPeerFull(peerFull)
	h.lease.renew(v)
	return received
}

// requestLease sends a heartbeat that asks for an immediate echo, unless one was just sent.
func (h *heartbeats) requestLease(v *activeView, now hlc.Timestamp) {
	if v.isOpen() {
		last := v.table.Get(v.table.Layout().WantEcho())
		if last == 0 || h.cfg.Monotonic()-v.sentAt[last%heartbeatWindow] > h.cfg.Heartbeat/8 {
			h.send(v, now, true)
		}
	}
}

// ping sends a heartbeat message to the peers that do not see this node's row.
func (n *Node) ping() {
	for _, p := range n.loop.Peers() {
		if !n.view.isOpenWith(p) {
			n.disks.Ping(p)
		}
	}
}
