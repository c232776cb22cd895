package shards

import (
	"time"

	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
)

const (
	// paceAfterBytes is how much a member serves at full speed. A node that has only restarted needs less.
	paceAfterBytes = 64 << 20
	// pacePeriod is the length of a turn of the rebuild, and of a pause.
	pacePeriod = 100 * time.Millisecond
)

// catchUpPacer keeps the rebuild of a replica from starving callers who wait for syncs. While there are such, the
// members serve the new replica only half of the time, so its rebuild takes at most twice as long. They take the
// turns from the wall clock, and thus pause together.
type catchUpPacer struct {
	held []heldRequest
}

type heldRequest struct {
	from    ids.NodeID
	message wire.Message
}

// pausesCatchUp reports whether the requests of nodes outside the view should wait.
func (n *Node) pausesCatchUp() bool {
	v := n.view
	return v.isOpen() && v.table.Get(v.table.Layout().CatchUpBytes()) > paceAfterBytes &&
		n.callersAwaitSyncs() && time.Duration(n.cfg.Physical())/pacePeriod%2 == 1
}

// callersAwaitSyncs reports whether a caller on any member has lately waited for a sync.
func (n *Node) callersAwaitSyncs() bool { return n.cfg.Monotonic() < n.syncer.eagerUntil }

// holdCatchUp keeps a request for data until the pause is over, and reports whether it did. The
// requests of a state transfer must stay in order, so none overtakes those that are held.
func (n *Node) holdCatchUp(from ids.NodeID, m wire.Message) bool {
	switch m.(type) {
	case wire.FetchReq, wire.StateReq, wire.BackfillReq:
		waits := len(n.pacer.held) > 0 || n.pausesCatchUp()
		if waits && len(n.pacer.held) < maxHeldRequests && n.view.Rank(from) < 0 {
			n.pacer.held = append(n.pacer.held, heldRequest{from, m})
			return true
		}
	}
	return false
}

// maxHeldRequests is far more than nodes ask for, since each has at most wire.MaxPieces outstanding.
const maxHeldRequests = 64

// resumeCatchUp serves the held requests if the pause is over. If the callers have left, the next tick does that.
func (n *Node) resumeCatchUp() {
	if len(n.pacer.held) == 0 || n.pausesCatchUp() {
		return
	}
	held := n.pacer.held
	n.pacer.held = nil
	for _, r := range held {
		if err := n.dispatch(r.from, r.message); err != nil {
			n.logger.Error("control message refused", "peer", r.from, "err", err)
		}
	}
}
