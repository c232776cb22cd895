package shards

import (
	"time"

	"dfs/internal/ids"
	"dfs/versionlog"
)

// A node that catches up gets nearer only while the others write less than it fetches. On a busy machine that need not be so, and they may
// write for ever. So while somebody catches up, the log grows by no more than half of what the node has got meanwhile, and it is there within twice
// the time that it would take if nobody wrote. What is lacking then is little, so that the change of views, in which all
// wait for the rest, is short. As a member it would hold up the others more: they go as fast as the slowest of them.
//
// Each member counts in its row what it gives, and all members go by the sum, whoever is asked. Bulk waits first. What else there is seldom
// amounts to much, and somebody waits for it, so it has a ring's worth of room beyond that.

// Nothing may come to a node that catches up for so long, as when it syncs, before nobody is held up for it any more: twice what the last piece
// took, where that makes sense, and getsOn at least.
const (
	getsOn      = time.Second
	slowestTurn = 5 * time.Second // of a piece, on a slow link
)

// headway is how far the members may get ahead of those who catch up.
type headway struct {
	given uint64         // by all members
	at    time.Duration  // when that grew last
	until time.Duration  // so long others are held up if it does not grow again
	end   versionlog.LSN // of the log then or later
	room  int            // bytes that the log may grow by; less than 0 if it is ahead
	held  bool           // somebody waits for that
}

// gave counts what a node got that is not in the view.
func (n *Node) gave(to ids.NodeID, bytes int) {
	if v := n.view; v != nil && v.open && v.Rank(to) < 0 {
		given := v.table.Layout().CatchUpBytes()
		v.table.Set(given, v.table.Get(given)+uint64(bytes))
	}
}

// letCatchUp reckons how much may be written, as of the last snapshot.
func (n *Node) letCatchUp(v *activeView) {
	given, column := uint64(0), v.table.Layout().CatchUpBytes()
	for r := range v.Members {
		given += v.snap.Get(ids.Rank(r), column)
	}
	if given == 0 {
		return
	}
	now, end := n.cfg.Monotonic(), n.cfg.Log.End()
	n.mu.Lock()
	defer n.mu.Unlock()
	h := &n.headway
	more := int(given - h.given)
	if now >= h.until {
		h.room, h.end = n.cfg.RingBytes, end
	}
	// Where several are away, it may be that each of them got its part.
	share := 1 + max(1, len(v.Nodes)-len(v.Members))
	h.room = min(h.room-int(end-h.end)+more/share, n.cfg.RingBytes)
	if h.end = end; more > 0 {
		wait := getsOn
		if turn := now - h.at; turn < slowestTurn {
			wait = max(wait, 2*turn)
		}
		h.given, h.at, h.until = given, now, now+wait
		for _, o := range n.orders {
			o.quick = true // else whole rings would be on their way when it is time to wait
		}
	}
	if h.held && (more > 0 || now >= h.until) {
		h.held = false
		n.openRoomLocked()
	}
}

// lostLearner has nobody held up for a node that is gone again.
func (n *Node) lostLearner(peer ids.NodeID) {
	if n.sharesView(peer) {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.headway.until = 0 // somebody else who catches up is waited for again with the next piece that he gets
}

// outrunsLocked reports whether an operation with so many bytes of data has to wait for those who catch up.
func (n *Node) outrunsLocked(size int) bool {
	h := &n.headway
	room := h.room
	if size < bulk {
		room += n.cfg.RingBytes
	}
	outruns := room < 0 && n.cfg.Monotonic() < h.until
	h.held = h.held || outruns
	return outruns
}
