package node

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/hlc"
	"dfs/internal/identity"
	"dfs/internal/ids"
	"dfs/namespace"
	"dfs/shards"
	"dfs/views"
)

// usherPause is how long after bringing in a node has failed that is tried again.
const usherPause = 200 * time.Millisecond

// changeConfig has the engine change the configuration.
func (n *instance) changeConfig(ctx context.Context, change func([]identity.Peer) []identity.Peer) error {
	err := n.engine.Reconfigure(ctx, func(now []views.Peer) []views.Peer {
		nodes := make([]identity.Peer, len(now))
		for i, p := range now {
			nodes[i] = identity.Peer(p)
		}
		nodes = change(nodes)
		out := make([]views.Peer, len(nodes))
		for i, p := range nodes {
			out[i] = views.Peer(p)
		}
		return out
	})
	if errors.Is(err, errs.Unavailable) {
		// Another change may have been first and this one in it, or just after it.
		if now := n.roster.all(); slices.Equal(change(now), now) {
			return nil
		}
	}
	return n.late(ctx, err)
}

// late says of what ended with ctx, because others did not answer, what it waited for.
func (n *instance) late(ctx context.Context, err error) error {
	if ctx.Err() != nil && errors.Is(err, errs.Interrupted) {
		err := errs.New(errs.Unavailable, "the nodes have not agreed in time: %s", n.waitingFor())
		return hint.Add(err, "a majority of the nodes must run; see: dfs status")
	}
	return err
}

// inOrder has the engine apply an operation on the namespace, and waits until it is durable at all members.
func (n *instance) inOrder(ctx context.Context, op namespace.Op) (errs.Kind, []byte, error) {
	var r shards.Result
	call, err := n.engine.Submit(ctx, ids.Namespace, op.Encode())
	if err == nil {
		r, err = call.Wait(ctx)
	}
	if err == nil {
		err = n.engine.Sync(ctx)
	}
	return r.Kind, r.Body, n.late(ctx, err)
}

// heed takes note of claims: their nodes are connected with, and brought in. The engine calls it while it steps.
func (n *instance) heed(sub ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) {
	if sub == ids.Namespace && namespace.ChangesClaims(op) && n.admission != nil {
		n.background.Go(func() {
			n.connectPeers()
			n.kick()
		})
	}
}

// kick has usherAll look whether there is somebody to bring in.
func (n *instance) kick() {
	select {
	case n.news <- struct{}{}:
	default:
	}
}

// follow takes note of the configuration of a view. The engine calls it while it steps, so it does not wait.
func (n *instance) follow(v views.View) {
	if n.logLost {
		n.logLost = false
		n.background.Go(func() { // a log that was set aside may have thousands of files, and the others would wait
			if err := n.data.logFound(); err != nil {
				n.log.Error("this node will start as one that has lost its log", "err", err)
			}
		})
	}
	n.belong(v.Nodes)
	n.releaseLocks(v)
	n.leads.Store(v.Members[0].Node == n.cfg.ID)
	n.kick()
}

// learn takes note of a later configuration than that of the last view here: who has come, moved or gone while this node was away.
// Not in it yet is a node that is only about to come. The engine calls it like follow.
func (n *instance) learn(nodes []views.Peer) {
	if !slices.ContainsFunc(nodes, func(p views.Peer) bool { return p.Node == n.cfg.ID }) {
		nodes = append(slices.Clone(nodes), views.Peer{Node: n.cfg.ID, Addr: n.cfg.advertised()})
	}
	n.belong(nodes)
}

// belong makes nodes the configuration, connects with them, and notes it beside.
func (n *instance) belong(nodes []views.Peer) {
	n.roster.adopt(nodes)
	n.connectPeers()
	if n.creds == nil {
		return // the configuration file says it
	}
	n.background.Go(func() {
		if err := n.roster.remember(); err != nil {
			n.log.Error("who belongs to the cluster now is not noted", "err", err)
		}
	})
}

// wanted returns the nodes to be connected with: the others, and those that are expected.
func (n *instance) wanted() map[ids.NodeID]string {
	want := n.roster.others()
	if n.admission != nil {
		for _, p := range n.roster.withMoves(n.admission.expected()) {
			want[p.Node] = p.Addr
		}
	}
	return want
}

// connectPeers tells the fabric who is to be connected with now.
func (n *instance) connectPeers() {
	n.peersMu.Lock()
	defer n.peersMu.Unlock()
	want := n.wanted()
	for id, addr := range want {
		if had, ok := n.peers[id]; ok && had == addr {
			continue
		}
		if err := n.fab.AddPeer(id, addr); err != nil {
			n.log.Error("cannot connect to a node of the cluster", "peer", id, "address", addr, "reason", err)
		}
	}
	for id := range n.peers {
		if _, ok := want[id]; !ok {
			n.log.Info("a node does not belong to the cluster any more", "peer", id)
			n.fab.RemovePeer(id)
			n.links.forget(id)
		}
	}
	n.peers = maps.Clone(want)
}

// usherAll brings expected nodes into the configuration as they come, until ctx ends. The first member of the view does it.
func (n *instance) usherAll(ctx context.Context) {
	under := map[ids.NodeID]bool{} // being brought in
	over := make(chan ids.NodeID, MaxNodes)
	for {
		select {
		case <-ctx.Done():
			return
		case node := <-over:
			delete(under, node)
		case <-n.news:
		}
		if !n.leads.Load() {
			continue
		}
		if err := n.admission.tidy(ctx); err != nil {
			n.log.Info("who has come is expected still", "reason", err)
		}
		for _, p := range n.admission.expected() {
			if under[p.Node] || !n.links.connected(p.Node) {
				continue
			}
			under[p.Node] = true
			n.background.Go(func() {
				if err := n.admission.usher(ctx, p); err != nil && ctx.Err() == nil {
					n.log.Info("a node that was let in is not there yet", "peer", p.Node, "reason", err)
					time.Sleep(usherPause)
				}
				over <- p.Node
			})
		}
	}
}
