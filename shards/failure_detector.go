package shards

import (
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// failureDetector implements failure detection by timeout. It disconnects a peer that has been
// silent for Config.SuspectAfter, and the broken link then triggers a view change.
type failureDetector struct {
	*env
	silence  map[ids.NodeID]time.Duration // time since the peer's last traffic
	received map[ids.NodeID]uint64        // fabric.Liveness at the last tick
	// awaitingFirstMessage holds connected peers that do not count as up yet. A process whose event
	// loop is stuck, say on a hung disk, still accepts connections, and would otherwise stall the
	// cluster after each reconnection.
	awaitingFirstMessage map[ids.NodeID]bool
}

func newFailureDetector(e *env) *failureDetector {
	return &failureDetector{
		env: e, silence: map[ids.NodeID]time.Duration{}, received: map[ids.NodeID]uint64{},
		awaitingFirstMessage: map[ids.NodeID]bool{},
	}
}

func (d *failureDetector) onLinkUp(p ids.NodeID) { d.awaitingFirstMessage[p] = true }

func (d *failureDetector) onLinkDown(p ids.NodeID) {
	delete(d.silence, p)
	delete(d.awaitingFirstMessage, p)
}

// onMessage records a control message and reports whether it is the first over the link.
func (d *failureDetector) onMessage(p ids.NodeID) (first bool) {
	d.reset(p)
	first = d.awaitingFirstMessage[p]
	delete(d.awaitingFirstMessage, p)
	return first
}

// reset restarts the timeout of p.
func (d *failureDetector) reset(p ids.NodeID) { d.silence[p] = 0 }

func (d *failureDetector) tick(elapsed time.Duration) {
	for _, p := range d.loop.Peers() {
		// Any traffic counts: on a slow network a heartbeat can queue behind a full ring.
		if received := fabric.Liveness(d.loop.Fabric, p); received != d.received[p] {
			d.received[p] = received
			d.reset(p)
			continue
		}
		d.silence[p] += elapsed
		if d.silence[p] >= d.cfg.SuspectAfter {
			d.logger.Warn("heartbeat timeout; disconnecting", "peer", p, "after", d.silence[p])
			d.reset(p)
			err := errs.New(errs.Unavailable, "no heartbeat from node %d for %v", p, d.cfg.SuspectAfter)
			d.loop.Fabric.Disconnect(p, err)
		}
	}
}
