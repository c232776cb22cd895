package membership

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/clock"
	"dfs/internal/node/datadir"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/registry"
	"dfs/views"
)

// promoteRetryDelay is the delay before a failed promotion is retried.
const promoteRetryDelay = 200 * time.Millisecond

// A Manager maintains one node's links to its peers and carries out membership changes.
//
// Call New, Attach, Connect and Start, in that order. AddIdentity is safe at any time.
type Manager struct {
	cfg        config.Config
	data       *datadir.Dir
	log        *slog.Logger
	clock      *clock.Clock
	background *sync.WaitGroup
	roster     *datadir.Roster
	links      *links

	// These are nil on a standalone node.
	creds     *identity.Credentials
	admission *admission
	mover     *mover
	keys      *keyHost
	forced    []ids.NodeID // see datadir.Dir.Forced

	clients ClientServer // set by ServeClients, or nil
	list    *List        // set by ServeList, or nil
	groups  Groups       // likewise

	engine *shards.Node // set by Attach
	fab    Network      // set by Connect

	peersMu sync.Mutex
	peers   map[ids.NodeID]string // the fabric's current peers; guarded by peersMu

	leader         atomic.Bool   // this node is the first member of the view
	leaveRequested atomic.Bool   // a leave request arrived since the last cancelAbandonedDrain
	promoteWake    chan struct{} // wakes promoteLoop; capacity 1
	removed        chan error    // see Removed; capacity 1
}

// New loads the node's credentials and returns its Manager. The goroutines that the Manager
// starts are added to background.
func New(
	cfg config.Config, data *datadir.Dir, r *datadir.Roster, clock *clock.Clock, log *slog.Logger,
	background *sync.WaitGroup,
) (*Manager, error) {
	m := &Manager{
		cfg: cfg, data: data, log: log, clock: clock, background: background, roster: r, links: newLinks(r.Others),
		promoteWake: make(chan struct{}, 1), removed: make(chan error, 1),
	}
	if data.Identity.Standalone() {
		return m, nil
	}
	keyState, err := data.LoadKeyState()
	if err != nil {
		return nil, err
	}
	if m.creds, err = datadir.LoadCredentials(data.Path, clock.Time); err != nil {
		return nil, err
	}
	m.creds.SystemClock = clock.System
	if m.forced, err = data.Forced(); err != nil {
		return nil, err
	}
	if err := datadir.SaveCertificate(data.Path, m.creds.Certificate().Raw); err != nil { // it may have been renewed
		return nil, err
	}
	m.admission = &admission{
		creds: m.creds, roster: m.roster, advertised: cfg.Advertised(), shards: data.Shards, replicas: data.Replicas,
		insecure: data.Identity.Insecure, clock: clock.Time, log: log, reconfigure: m.reconfigure,
		promised:    data.Promised,
		isRunning:   func(id ids.NodeID) bool { return id == cfg.ID || m.links.connected(id) },
		claimTime:   func() time.Time { return max(hlc.FromTime(clock.Time()), m.engine.Progress().Time).Time() },
		wrapTimeout: m.WrapTimeout,
		joinSlots:   make(chan struct{}, maxJoins),
	}
	m.mover = &mover{admission: m.admission, redial: m.connectPeers, added: make(chan struct{}, 1)}
	m.keys = newKeyHost(m, keyState)
	m.admission.onAnnounce = m.mover.learn
	m.admission.ring = m.keys.Ring
	m.admission.binding = m.keys.binding
	return m, nil
}

// standalone reports whether the node has no address, and therefore no keys and no peers.
func (m *Manager) standalone() bool { return m.creds == nil }

// Attach connects m to the replica of the root group, whose engine must not have started, and to the
// client of its registry.
func (m *Manager) Attach(root *group.Replica, client *registry.Client) {
	m.engine = root.Engine
	if !m.standalone() {
		m.admission.registry = client
		m.admission.applied = func() registry.Snapshot { return registry.Applied(root) }
		m.engine.OnApply(m.onApply)
	}
}

// Start starts the background loops. They run until ctx ends.
func (m *Manager) Start(ctx context.Context) {
	if m.standalone() {
		return
	}
	m.background.Go(func() { m.promoteLoop(ctx) })
	m.background.Go(func() { m.diagnoseLoop(ctx) })
	m.background.Go(func() { m.keys.Run(ctx, m.admission.registry) })
	m.background.Go(func() { m.removeForced(ctx) })
	m.background.Go(func() { m.mover.run(ctx) })
	m.background.Go(func() { tasks.Every(ctx, drainAbandonedAfter, func() { m.cancelAbandonedDrain(ctx) }) })
}

// NodeIDs returns the nodes that are configured or joining, ascending.
func (m *Manager) NodeIDs() []ids.NodeID {
	if m.standalone() {
		return []ids.NodeID{m.cfg.ID}
	}
	return slices.Compact(slices.Sorted(slices.Values(m.admission.members())))
}

// IsLeader reports whether this node is the first member of the last installed view.
func (m *Manager) IsLeader() bool { return m.leader.Load() }

// Removed returns a channel that receives an error if this node was removed from the cluster.
func (m *Manager) Removed() <-chan error { return m.removed }

func (m *Manager) reportRemoval(err error) {
	select {
	case m.removed <- err:
	default:
	}
}

// OnView adopts a newly installed view. It runs on the event loop and does not block.
func (m *Manager) OnView(v views.View) {
	m.setConfiguration(v.Nodes)
	m.leader.Store(v.Members[0].Node == m.cfg.ID)
	if !m.standalone() {
		m.keys.Wake()
	}
	m.wakePromoter()
}

// reconfigure implements reconfigureFunc on top of the engine.
func (m *Manager) reconfigure(ctx context.Context, change func([]identity.Peer) []identity.Peer) error {
	err := m.engine.Reconfigure(ctx, func(now []views.Peer) []views.Peer {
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
		// A concurrent view change may have had the requested effect.
		if now := m.roster.All(); slices.Equal(change(now), now) {
			return nil
		}
	}
	return m.WrapTimeout(ctx, err)
}

// WrapTimeout turns an error caused by the end of ctx into errs.Unavailable, with the reason why
// the node is waiting.
func (m *Manager) WrapTimeout(ctx context.Context, err error) error {
	if ctx.Err() != nil && errors.Is(err, errs.Interrupted) {
		err := errs.New(errs.Unavailable, "timed out waiting for a quorum: %s", m.WaitReason())
		if !m.standalone() && m.admission.formerCluster() != nil {
			return hint.Add(err, "the recovery from disks is unfinished, and the disks keep their data. "+
				"Start the nodes that have joined, and try again. %s", control.StartOver)
		}
		return hint.Add(err, "a majority of the nodes must run; see: dfs status")
	}
	return err
}

// onApply updates the links and wakes promoteLoop when token claims change. It runs on the event
// loop.
func (m *Manager) onApply(_ ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) {
	if key, ok := group.PutKey(op); ok && key == claimsKey {
		m.background.Go(func() {
			m.connectPeers()
			m.wakePromoter()
		})
	}
}

// wakePromoter makes promoteLoop check for learners. It does not block.
func (m *Manager) wakePromoter() { tasks.Poke(m.promoteWake) }

// OnConfigChanged adopts a configuration that is newer than the last installed view, such as one
// decided while this node was down. A learner is not listed yet, and adds itself. It runs on the
// event loop.
func (m *Manager) OnConfigChanged(nodes []views.Peer) {
	if !slices.ContainsFunc(nodes, func(p views.Peer) bool { return p.Node == m.cfg.ID }) {
		nodes = append(slices.Clone(nodes), views.Peer{Node: m.cfg.ID, Addr: m.cfg.Advertised()})
	}
	m.setConfiguration(nodes)
}

// setConfiguration updates the roster and the links, and saves the roster in the background.
func (m *Manager) setConfiguration(nodes []views.Peer) {
	m.roster.Adopt(nodes)
	if m.standalone() {
		return
	}
	m.connectPeers()
	m.background.Go(func() {
		if err := m.roster.SaveNodes(); err != nil {
			m.log.Error("failed to save the roster", "err", err)
		}
	})
}

// desiredPeers returns the addresses of the other configured nodes and the learners.
func (m *Manager) desiredPeers() map[ids.NodeID]string {
	want := m.roster.Others()
	for _, p := range m.roster.WithMoves(m.admission.learners()) {
		want[p.Node] = p.Addr
	}
	return want
}

// connectPeers reconciles the fabric's peers with desiredPeers.
func (m *Manager) connectPeers() {
	m.peersMu.Lock()
	defer m.peersMu.Unlock()
	want := m.desiredPeers()
	for id, addr := range want {
		if had, ok := m.peers[id]; ok && had == addr {
			continue
		}
		if err := m.fab.AddPeer(id, addr); err != nil {
			m.log.Error("cannot connect to a node of the cluster", "peer", id, "address", addr, "reason", err)
		}
	}
	for id := range m.peers {
		if _, ok := want[id]; !ok {
			m.log.Info("a peer is no longer part of the cluster", "peer", id)
			m.fab.RemovePeer(id)
			m.links.forget(id)
		}
	}
	m.peers = maps.Clone(want)
}

// promoteLoop promotes connected learners until ctx ends. It acts only on the leader.
func (m *Manager) promoteLoop(ctx context.Context) {
	promoting := map[ids.NodeID]bool{}
	finished := make(chan ids.NodeID, config.MaxNodes)
	for {
		select {
		case <-ctx.Done():
			return
		case node := <-finished:
			delete(promoting, node)
		case <-m.promoteWake:
		}
		if !m.leader.Load() {
			continue
		}
		if err := m.admission.closeCompletedClaims(ctx); err != nil {
			m.log.Info("failed to close the join claims of admitted nodes", "reason", err)
		}
		for _, p := range m.admission.learners() {
			if promoting[p.Node] || !m.links.connected(p.Node) {
				continue
			}
			promoting[p.Node] = true
			m.background.Go(func() {
				if err := m.admission.promoteLearner(ctx, p); err != nil && ctx.Err() == nil {
					m.log.Info("a joining node is not ready yet; retrying", "peer", p.Node, "reason", err)
					time.Sleep(promoteRetryDelay)
				}
				finished <- p.Node
			})
		}
	}
}
