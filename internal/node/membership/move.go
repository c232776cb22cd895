package membership

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
)

// Addresses are part of the replicated configuration, so changing one takes a quorum, and forming a
// quorum takes the right addresses. Pending moves break that cycle. A node without a quorum stores
// the new address in its roster, dials it, and announces it to the nodes that it reaches. Once
// there is a quorum and the moved node answers there, the move is committed.
//
// A pending move only changes where a node dials. The handshake identifies the peer, so a wrong
// address cannot affect membership or quorums (ND9).

const (
	quorumWait = 2 * time.Second        // covers a view change; after that a move stays pending
	moveRetry  = 250 * time.Millisecond // first delay between attempts to resolve pending moves
)

// Move stores a pending move in the data directory of a stopped node. It fails with errs.Busy if
// that node is running, and with errs.NotFound if it knows no member with the given id.
func Move(data string, node ids.NodeID, address string) (err error) {
	id, err := datadir.ReadIdentity(data)
	if err != nil {
		return datadir.WithDiskHint(err, data)
	}
	if id.Standalone() {
		return errStandalone(config.Config{Data: data})
	}
	if err := config.CheckDialable(address); err != nil {
		return err
	}
	lock, err := control.TakeLock(data)
	if err != nil {
		return datadir.WithDiskHint(err, data)
	}
	defer func() { err = errors.Join(err, lock.Release()) }()
	r, err := datadir.StoredRoster(data, id)
	if err != nil {
		return err
	}
	if !r.Knows(node) {
		return hint.Add(errs.New(errs.NotFound, "node %d knows no member %d", id.Node, node),
			"if that node joined recently, start the cluster and repeat this command")
	}
	return datadir.WithDiskHint(r.AddMove(identity.Peer{Node: node, Addr: address}), data)
}

// A mover changes the addresses of nodes on behalf of a running node.
type mover struct {
	*admission
	redial func()        // hands the current addresses to the fabric
	added  chan struct{} // signals a new pending move; capacity 1

	committing sync.Mutex // keeps an older pending move from overwriting the operator's
}

// move handles control.MoveNode.
func (m *mover) move(ctx context.Context, to identity.Peer) (resp control.MoveReply, err error) {
	if err := config.CheckDialable(to.Addr); err != nil {
		return resp, err
	}
	if m.committed(to.Node) == "" {
		return resp, errs.New(errs.NotFound, "the cluster has no node %d", to.Node)
	}
	for _, p := range m.roster.WithMoves(m.nodes()) {
		if p.Addr != to.Addr || p.Node == to.Node {
			continue
		}
		if m.answers(ctx, p) {
			return resp, errs.New(errs.Exists, "node %d of the cluster listens on %s", p.Node, p.Addr)
		}
		resp.Displaced = p.Node // the first half of a swap
	}
	resp.Pending = !m.hasQuorum(ctx)
	if resp.Pending {
		return resp, m.addPending(to)
	}
	m.committing.Lock()
	defer m.committing.Unlock()
	if err := m.commit(ctx, to); err != nil {
		return resp, err
	}
	return resp, m.dropPending(identity.Peer{Node: to.Node, Addr: m.roster.Moves()[to.Node]})
}

// nodes returns the learners and the configured nodes, with their committed addresses.
func (m *mover) nodes() []identity.Peer {
	return append(m.learners(), m.roster.All()...) // learners first: one may be promoted concurrently
}

// committed returns the address that the cluster has agreed on, or "" for an unknown node.
func (m *mover) committed(node ids.NodeID) string { return datadir.AddressOf(m.nodes(), node) }

func (m *mover) hasQuorum(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, quorumWait)
	defer cancel()
	return m.checkQuorum(m.roster.All()) == nil && m.refresh(ctx) == nil
}

// answers reports whether the node at p.Addr proves to be p.Node.
func (m *mover) answers(ctx context.Context, p identity.Peer) bool {
	if p.Node == m.creds.Name.Node && p.Addr == m.advertised {
		return true // behind NAT, a node may be unable to dial its own address
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	return callPeer(ctx, m.creds, p.Node, p.Addr, checkMethod, nil) == nil
}

func (m *mover) addPending(to identity.Peer) error {
	if err := m.roster.AddMove(to); err != nil {
		return err
	}
	m.log.Info("address change is pending", "moved", to.Node, "address", to.Addr)
	m.redial()
	tasks.Poke(m.added)
	return nil
}

func (m *mover) dropPending(to identity.Peer) error {
	defer m.redial()
	return m.roster.DropMove(to)
}

// commit replicates an address: in the claim for a learner, and in the configuration for a member.
func (m *mover) commit(ctx context.Context, to identity.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, reconfigureTimeout)
	defer cancel()
	for _, c := range m.claims().open() {
		if c.Node != to.Node {
			continue
		}
		err := m.updateClaims(ctx, func(t *claimTable) error { return t.move(cmp.Or(t.find(c.Token), &c), to.Addr) })
		if errors.Is(err, errAddressClaimed) {
			err = hint.Add(errs.New(errs.Exists, "another new node is expected at %s", to.Addr),
				"move that node to a free address first; see: dfs status")
		}
		if err != nil {
			return err
		}
	}
	err := m.reconfigure(ctx, func(now []identity.Peer) []identity.Peer {
		return datadir.WithAddresses(now, map[ids.NodeID]string{to.Node: to.Addr})
	})
	if err == nil {
		m.log.Info("address change committed", "moved", to.Node, "address", to.Addr)
	}
	return err
}

// run announces and resolves pending moves until ctx ends.
func (m *mover) run(ctx context.Context) {
	for delay := moveRetry; ; {
		var retry <-chan time.Time
		if moves := m.roster.Moves(); len(moves) > 0 {
			var wg sync.WaitGroup
			for node, address := range m.roster.Others() {
				wg.Go(func() { announce(ctx, m.creds, m.roster, identity.Peer{Node: node, Addr: address}) })
			}
			for node, address := range moves {
				wg.Go(func() {
					if err := m.resolve(ctx, identity.Peer{Node: node, Addr: address}); err != nil && ctx.Err() == nil {
						m.log.Info("address change is still pending", "moved", node, "reason", err)
					}
				})
			}
			wg.Wait()
			retry = time.After(delay)
		}
		select {
		case <-ctx.Done():
			return
		case <-m.added:
			delay = moveRetry
		case <-retry:
			delay = min(2*delay, diagnosePeriod)
		}
	}
}

// resolve commits a pending move if the node answers at the new address, and drops the move if the
// node answers at the committed address instead. While the node is down, the move stays pending.
func (m *mover) resolve(ctx context.Context, to identity.Peer) error {
	quorum := m.hasQuorum(ctx) // without one, the configuration known here may be out of date
	from := identity.Peer{Node: to.Node, Addr: m.committed(to.Node)}
	switch {
	case from.Addr == to.Addr || from.Addr == "":
		if quorum {
			return m.dropPending(to)
		}
	case m.answers(ctx, to):
		m.committing.Lock()
		defer m.committing.Unlock()
		if quorum && m.roster.Moves()[to.Node] == to.Addr {
			return m.commit(ctx, to) // the next round drops it
		}
	case m.answers(ctx, from):
		m.log.Warn("address change dropped: the node answers only at its current address",
			"moved", to.Node, "current", from.Addr, "dropped", to.Addr)
		return m.dropPending(to)
	}
	return nil
}

// announce tells a peer the addresses that this node dials. Delivery is best effort: callers repeat
// it for as long as it is needed.
func announce(ctx context.Context, creds *identity.Credentials, r *datadir.Roster, to identity.Peer) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_ = callPeer(ctx, creds, to.Node, to.Addr, checkMethod, r.WithMoves(r.All()))
}

// learn handles an announcement. The sender may be out of date, so learn adopts an address only for
// a node that is not connected and answers there.
func (m *mover) learn(ctx context.Context, announced []identity.Peer) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, p := range m.roster.WithMoves(m.nodes()) {
		to := identity.Peer{Node: p.Node, Addr: datadir.AddressOf(announced, p.Node)}
		if to.Addr == p.Addr || to.Addr == "" || m.isRunning(p.Node) {
			continue
		}
		wg.Go(func() {
			if !m.answers(ctx, to) {
				return
			}
			if err := m.addPending(to); err != nil {
				m.log.Error("cannot store an address change", "moved", to.Node, "err", err)
			}
		})
	}
}
