package node

import (
	"context"
	"fmt"
	"slices"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/identity"
	"dfs/shards"
)

// With more nodes than copies, a node that leaves hands over what it keeps: it says in the configuration that it is leaving, and its data
// moves to the others as if it were gone, while it still has it and works as ever. It does so only as long as somebody wants it to leave, who asks
// again and again. Who gave up, or has the node start again, has it stay.
const (
	handOverLook = 50 * time.Millisecond
	handOverWait = 20 * time.Second         // then who asked is to ask again
	stayAfter    = 2 * control.LongPatience // without being asked
)

// handOver reports whether the others have all data without this node. If not, it waits for a while until they do: whoever still wants this node to
// leave then asks again, and who gave up meanwhile does not.
func (n *instance) handOver(ctx context.Context) (done bool, err error) {
	if len(n.roster.all()) > n.data.Replicas { // else the others have everything
		if err := n.setLeaving(ctx, true); err != nil {
			return false, err
		}
	}
	look := time.NewTicker(handOverLook)
	defer look.Stop()
	for began, first := time.Now(), true; time.Since(began) < handOverWait; first = false {
		st, err := n.engine.Status(ctx)
		if err != nil {
			return false, n.late(ctx, err)
		}
		if st.Open && len(st.View.Placements()) == 1 {
			return first, nil
		}
		select {
		case <-look.C:
		case <-ctx.Done():
			return false, errs.New(errs.Unavailable, "the node has not handed over what it keeps yet")
		}
	}
	return false, nil
}

// setLeaving changes whether this node is leaving.
func (n *instance) setLeaving(ctx context.Context, leaving bool) error {
	return n.changeConfig(ctx, func(now []identity.Peer) []identity.Peer {
		now = slices.Clone(now)
		for i := range now {
			if now[i].Node == n.cfg.ID {
				now[i].Leaving = leaving
			}
		}
		return now
	})
}

// stay has this node stay if it is leaving and nobody has asked for that since it was called last.
func (n *instance) stay(ctx context.Context) {
	is := func(p identity.Peer) bool { return p.Node == n.cfg.ID && p.Leaving }
	if n.wantedOut.Swap(false) || !slices.ContainsFunc(n.roster.all(), is) {
		return
	}
	n.log.Info("this node stays in the cluster: nobody waits for it to leave any more")
	if err := n.setLeaving(ctx, false); err != nil && ctx.Err() == nil {
		n.log.Warn("the others still take this node to be leaving", "err", err)
	}
}

// handingOver says how far a node is that is leaving, "" if it is not, or has handed over everything.
func handingOver(self identity.Peer, engine *shards.Status) string {
	moving := 0
	for _, s := range engine.Subs {
		if len(s.Gaining) > 0 {
			moving++
		}
	}
	if !self.Leaving || moving == 0 {
		return ""
	}
	text := fmt.Sprintf("handing over what it keeps before it leaves: %d data shards are moving", moving)
	for _, p := range engine.View.Nodes {
		if engine.View.Rank(p.Node) < 0 {
			text += fmt.Sprintf("; node %d is needed for that, or has to be removed", p.Node)
		}
	}
	return text
}
