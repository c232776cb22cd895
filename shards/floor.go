package shards

import (
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
)

// idleFloorEvery is how often a member of an idle group saves its floor without being asked. A node
// that loses its quorum can therefore still read all history but the last seconds.
const idleFloorEvery = 10 * time.Second

// A floorSaver makes the promises of the time frontier survive a crash (G3).
//
// A member promises in memory that its next operations will have later timestamps. If all members
// crashed and their clocks were set back, they would break that promise, and a past state that somebody
// has read would change. A member therefore saves the frontier. The saved value is its floor, at
// which its hybrid clock continues after a restart. A read of a moment after the last operation waits until
// the floors of all members have reached that moment. Earlier moments need no floor, because the clock
// also continues after the last operation in the log.
type floorSaver struct {
	*env
	clock *hlc.Clock
	order *order

	own    hlc.Timestamp                // the last floor that this incarnation has saved
	floors map[ids.NodeID]hlc.Timestamp // what the peers have reported since the view was installed
	asked  hlc.Timestamp                // the highest floor that this node has asked for since then
	wanted hlc.Timestamp                // the highest floor that any node has asked for

	saving  bool
	full    bool          // the last save found the disk full; the next one waits for a tick
	elapsed time.Duration // since the last save began, excluding pauses of this node
}

// onViewInstalled forgets the floors of the peers, because a peer may have got a new disk.
func (k *floorSaver) onViewInstalled() {
	k.floors = nil
	k.asked = 0
}

// announce tells the peers about the floor, if there is anything to tell.
func (k *floorSaver) announce() {
	if k.own > 0 || k.asked > 0 {
		k.loop.Broadcast(wire.Floor{Saved: k.own, Wanted: k.asked})
	}
}

// ask makes all members save a floor of at least t, which the frontier must have reached.
func (k *floorSaver) ask(t hlc.Timestamp) {
	if t > k.asked {
		k.asked = t
		k.wanted = max(k.wanted, t)
		k.announce()
	}
	k.saveIfWanted()
}

func (k *floorSaver) onMessage(from ids.NodeID, m wire.Floor) {
	if k.floors == nil {
		k.floors = map[ids.NodeID]hlc.Timestamp{}
	}
	k.floors[from] = m.Saved
	k.wanted = max(k.wanted, m.Wanted)
}

// reachedByAll returns the lowest floor of the members of v.
func (k *floorSaver) reachedByAll(v *activeView) hlc.Timestamp {
	least := k.own
	for _, m := range v.Members {
		if m.Node != k.cfg.Self.Node {
			least = min(least, k.floors[m.Node])
		}
	}
	return least
}

// blocksPeers reports whether a reader waits for this node, although a quorum has saved its floor.
func (k *floorSaver) blocksPeers(v *activeView) bool {
	ahead := func(r ids.Rank) bool { return k.floors[v.Members[r].Node] > k.own }
	return v.isOpen() && k.wanted > k.own && v.countPeers(ahead) >= v.Quorum()
}

func (k *floorSaver) saveIfWanted() {
	if k.own < k.wanted && k.wanted <= k.clock.Last() && !k.full {
		k.save(k.wanted)
	}
}

// tick saves the floor of an idle group when it is due. It reports whether the disk hangs.
func (k *floorSaver) tick(v *activeView, elapsed time.Duration) (hung bool) {
	k.full = false
	k.elapsed += elapsed
	if k.saving {
		return k.elapsed > hungSyncFactor*k.cfg.SuspectAfter
	}
	if v.isOpen() && k.elapsed >= idleFloorEvery && time.Duration(k.clock.Last()-k.order.appliedTime()) >= idleFloorEvery {
		k.save(k.own)
	}
	return false
}

// save stores the frontier, or t if that is later, unless a save is in progress. It does not store the
// clock, so that a floor also proves that the group had not gone on without this node by then.
func (k *floorSaver) save(t hlc.Timestamp) {
	if k.saving {
		return
	}
	t = max(t, hlc.Timestamp(k.order.frontier.Load()))
	k.saving = true
	k.elapsed = 0
	k.loop.Work(func() {
		err := k.cfg.SaveFloor(t)
		k.loop.Post(func() {
			k.saving = false
			switch {
			case errs.KindOf(err) == errs.NoSpace: // the replica must stay, so that users can delete files
				k.full = true
			case err != nil:
				k.loop.Fail(errs.Wrap(errs.KindOf(err), err, "saving the timestamp floor"))
			default:
				k.own = t
				k.announce()
			}
		})
	})
}
