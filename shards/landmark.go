package shards

import (
	"sync/atomic"

	"dfs/internal/leaf/landmark"
)

// A landmarkTracker holds the latest operation of the local log that all members are known to have persisted.
type landmarkTracker struct {
	latest    atomic.Pointer[landmark.Landmark]
	onAdvance func(landmark.Landmark) // Config.OnLandmark
}

func (k *landmarkTracker) get() landmark.Landmark {
	if l := k.latest.Load(); l != nil {
		return *l
	}
	return landmark.Landmark{}
}

// advance makes l the landmark, if it is a later one. It runs on the event loop.
func (k *landmarkTracker) advance(l landmark.Landmark) {
	if l.Version <= k.get().Version {
		return
	}
	k.latest.Store(&l)
	if k.onAdvance != nil {
		k.onAdvance(l)
	}
}

// Landmark returns the latest operation of this replica that all members are known to have persisted, or
// zero. It does not block.
func (n *Node) Landmark() landmark.Landmark { return n.order.landmarks.get() }

// Lacks reports whether an operation is missing from the history of this replica. If the replica is up to date,
// the group has been rolled back. Lacks may read the log, but waits for no other node.
func (n *Node) Lacks(l landmark.Landmark) bool { return l != n.Landmark() && n.applier.hashes.Lacks(l) }
