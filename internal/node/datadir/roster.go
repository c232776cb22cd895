package datadir

import (
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/views"
)

// Roster is this node's record of the configured nodes and their addresses. It also remembers
// admission times, to reject the certificates of replaced nodes.
type Roster struct {
	self ids.NodeID
	file stateFile[nodeState]

	saving sync.Mutex // serializes writes of the file; acquired before mu

	mu     sync.Mutex
	nodes  []identity.Peer // the configured nodes, this one included, ascending; guarded by mu
	stored rosterState     // guarded by mu
}

// rosterState is the persistent part of the roster.
type rosterState struct {
	// Issues holds the latest admission time seen in each node's certificates, in Unix seconds.
	Issues map[ids.NodeID]int64 `cbor:"1,keyasint,omitempty"`
	// Nodes is a backup of the configuration, used if the view state is lost.
	Nodes []identity.Peer `cbor:"2,keyasint,omitempty"`
	// Moves holds the new addresses that the cluster has not committed yet (ND9).
	Moves map[ids.NodeID]string `cbor:"3,keyasint,omitempty"`
}

// LoadRoster loads the roster of a stopped node. nodes is the configuration to use if it has stored none.
func LoadRoster(data string, self ids.NodeID, nodes []identity.Peer) (*Roster, error) {
	return loadRoster(dirAt(data).nodeFile(), self, nodes)
}

// LoadRoster loads the roster of a node that starts.
func (d *Dir) LoadRoster() (*Roster, error) {
	return loadRoster(d.nodeFile(), d.Identity.Node, d.Identity.Nodes())
}

func loadRoster(file stateFile[nodeState], self ids.NodeID, nodes []identity.Peer) (*Roster, error) {
	state, err := file.read()
	if err != nil {
		return nil, err
	}
	r := &Roster{self: self, file: file, stored: state.Roster}
	if r.stored.Issues == nil {
		r.stored.Issues = map[ids.NodeID]int64{}
	}
	if r.stored.Moves == nil {
		r.stored.Moves = map[ids.NodeID]string{}
	}
	if len(r.stored.Nodes) > 0 {
		nodes = r.stored.Nodes
	}
	r.Set(nodes)
	return r, nil
}

// StoredRoster returns the roster of a stopped node, with the latest configuration on its disk.
func StoredRoster(data string, id Identity) (*Roster, error) {
	r, err := LoadRoster(data, id.Node, id.Nodes())
	if err != nil {
		return nil, err
	}
	if state, _, err := (&Dir{Path: data}).loadView(); err == nil && len(state.View.Nodes) > 0 {
		r.Adopt(state.View.Nodes)
	}
	return r, nil
}

// Adopt replaces the configuration with that of a view.
func (r *Roster) Adopt(nodes []views.Peer) {
	peers := make([]identity.Peer, len(nodes))
	for i, p := range nodes {
		peers[i] = identity.Peer(p)
	}
	r.Set(peers)
}

// Set replaces the configuration.
func (r *Roster) Set(nodes []identity.Peer) {
	nodes = slices.Clone(nodes)
	slices.SortFunc(nodes, func(a, b identity.Peer) int { return int(int64(a.Node) - int64(b.Node)) })
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nodes = nodes
}

// All returns the configured nodes.
func (r *Roster) All() []identity.Peer {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.nodes)
}

// Configured is like all, but returns the type that package views uses.
func (r *Roster) Configured() []views.Peer {
	var all []views.Peer
	for _, p := range r.All() {
		all = append(all, views.Peer(p))
	}
	return all
}

// Others returns the addresses at which to dial the other nodes.
func (r *Roster) Others() map[ids.NodeID]string {
	others := map[ids.NodeID]string{}
	for _, p := range r.WithMoves(r.All()) {
		if p.Node != r.self {
			others[p.Node] = p.Addr
		}
	}
	return others
}

// hadOthers reports whether this node has ever seen another node's certificate.
func (r *Roster) hadOthers() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for node := range r.stored.Issues {
		if node != r.self {
			return true
		}
	}
	return false
}

// Address returns the address at which to dial a node, or "" if it is not configured.
func (r *Roster) Address(node ids.NodeID) string { return AddressOf(r.WithMoves(r.All()), node) }

// Moves returns the pending moves.
func (r *Roster) Moves() map[ids.NodeID]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.stored.Moves)
}

// WithMoves returns nodes with the addresses to dial, which include pending moves.
func (r *Roster) WithMoves(nodes []identity.Peer) []identity.Peer {
	return WithAddresses(nodes, r.Moves())
}

// AddMove durably stores a pending move, replacing an earlier one of the same node.
func (r *Roster) AddMove(to identity.Peer) error {
	r.mu.Lock()
	r.stored.Moves[to.Node] = to.Addr
	r.mu.Unlock()
	return r.save()
}

// DropMove removes a pending move, unless a later one has replaced it.
func (r *Roster) DropMove(to identity.Peer) error {
	r.mu.Lock()
	if r.stored.Moves[to.Node] == to.Addr {
		delete(r.stored.Moves, to.Node)
	}
	r.mu.Unlock()
	return r.save()
}

// Accept records the admission time of a verified certificate. It fails with errs.AccessDenied if
// the node has been replaced since.
func (r *Roster) Accept(name identity.Name) error {
	r.mu.Lock()
	last := r.stored.Issues[name.Node]
	if name.AdmittedAt > last {
		r.stored.Issues[name.Node] = name.AdmittedAt
	}
	r.mu.Unlock()
	switch {
	case name.AdmittedAt < last:
		return errs.New(errs.AccessDenied, "node %d was replaced at %s: this is the old node; shut it down permanently",
			name.Node, time.Unix(last, 0).UTC().Format(time.RFC3339))
	case name.AdmittedAt > last:
		return r.save()
	}
	return nil
}

// ForgetAdmissions makes Accept forget the times in the certificates of an authority that has been
// replaced. Its key may have forged a late one, which would lock the true node out.
func (r *Roster) ForgetAdmissions() error {
	r.mu.Lock()
	for node := range r.stored.Issues {
		r.stored.Issues[node] = 1 // the node stays known
	}
	r.mu.Unlock()
	return r.save()
}

// SaveNodes persists the configuration if it has changed.
func (r *Roster) SaveNodes() error {
	r.mu.Lock()
	same := slices.Equal(r.stored.Nodes, r.nodes)
	r.stored.Nodes = r.nodes
	r.mu.Unlock()
	if same {
		return nil
	}
	return r.save()
}

// save makes the roster durable.
func (r *Roster) save() error {
	r.saving.Lock()
	defer r.saving.Unlock()
	r.mu.Lock()
	stored := rosterState{Issues: maps.Clone(r.stored.Issues), Nodes: r.stored.Nodes, Moves: maps.Clone(r.stored.Moves)}
	r.mu.Unlock()
	return r.file.update(func(s *nodeState) { s.Roster = stored })
}

// Knows reports whether node is configured or, like a learner, is known only by its certificate.
func (r *Roster) Knows(node ids.NodeID) bool {
	if r.Address(node) != "" {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stored.Issues[node] != 0
}

// AddressOf returns the address of a node, or "" if it is not among nodes.
func AddressOf(nodes []identity.Peer, node ids.NodeID) string {
	if i := slices.IndexFunc(nodes, func(p identity.Peer) bool { return p.Node == node }); i >= 0 {
		return nodes[i].Addr
	}
	return ""
}

// WithAddresses returns a copy of nodes with the given addresses substituted.
func WithAddresses(nodes []identity.Peer, addresses map[ids.NodeID]string) []identity.Peer {
	nodes = slices.Clone(nodes)
	for i, p := range nodes {
		if address := addresses[p.Node]; address != "" {
			nodes[i].Addr = address
		}
	}
	return nodes
}
