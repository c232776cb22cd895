package node

import (
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
	"dfs/internal/ids"
	"dfs/views"
)

// rosterName is the file of what a node remembers of the others beside the configuration.
const rosterName = "roster"

// roster is who belongs to the cluster and where they listen, and what must be remembered of those that do not
// belong to it any more.
type roster struct {
	self  ids.NodeID
	fixed map[ids.NodeID]string // addresses of this node's configuration file, which win
	path  string

	saving sync.Mutex // held while the file is written, before mu

	mu    sync.Mutex
	nodes []identity.Peer // the configured nodes, this one included, ascending; guarded by mu
	past  past            // guarded by mu
}

// past is what is stored.
type past struct {
	// Issues says of each node when the latest certificate seen of it was issued, in unix seconds.
	Issues map[ids.NodeID]int64 `json:"issues,omitempty"`
	// Nodes is the configuration, for a node that has lost its view state (forget).
	Nodes []identity.Peer `json:"nodes,omitempty"`
	// Moves holds the new addresses that the cluster has not committed yet (move.go).
	Moves map[ids.NodeID]string `json:"moves,omitempty"`
}

// newRoster reads what was stored; nodes is the configuration as far as it is known.
func newRoster(data string, self ids.NodeID, nodes []identity.Peer, fixed map[ids.NodeID]string) (*roster, error) {
	r := &roster{self: self, fixed: fixed, path: filepath.Join(data, rosterName)}
	text, err := os.ReadFile(r.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, errs.Wrap(errs.IO, err, "read the roster")
	}
	if err == nil {
		if err := json.Unmarshal(text, &r.past); err != nil {
			return nil, hint.Add(damaged(r.path), "remove that file and start the node: it rebuilds it")
		}
	}
	if r.past.Issues == nil {
		r.past.Issues = map[ids.NodeID]int64{}
	}
	if r.past.Moves == nil {
		r.past.Moves = map[ids.NodeID]string{}
	}
	if len(r.past.Nodes) > 0 {
		nodes = r.past.Nodes
	}
	r.set(nodes)
	return r, nil
}

// storedRoster returns the roster of a stopped node, with the latest configuration on its disk.
func storedRoster(data string, id whose) (*roster, error) {
	r, err := newRoster(data, id.Node, id.nodes(), nil)
	if err != nil {
		return nil, err
	}
	if state, _, err := (&DataDir{Path: data}).loadView(); err == nil && len(state.View.Nodes) > 0 {
		r.adopt(state.View.Nodes)
	}
	return r, nil
}

// adopt replaces the configuration with that of a view.
func (r *roster) adopt(nodes []views.Peer) {
	peers := make([]identity.Peer, len(nodes))
	for i, p := range nodes {
		peers[i] = identity.Peer(p)
	}
	r.set(peers)
}

// set replaces the configuration.
func (r *roster) set(nodes []identity.Peer) {
	nodes = withAddresses(nodes, r.fixed)
	slices.SortFunc(nodes, func(a, b identity.Peer) int { return int(int64(a.Node) - int64(b.Node)) })
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nodes = nodes
}

// all returns the configured nodes.
func (r *roster) all() []identity.Peer {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.nodes)
}

// configured returns the configured nodes as the membership wants them.
func (r *roster) configured() []views.Peer {
	var all []views.Peer
	for _, p := range r.all() {
		all = append(all, views.Peer(p))
	}
	return all
}

// others returns where the other nodes listen.
func (r *roster) others() map[ids.NodeID]string {
	others := map[ids.NodeID]string{}
	for _, p := range r.withMoves(r.all()) {
		if p.Node != r.self {
			others[p.Node] = p.Addr
		}
	}
	return others
}

// hadOthers reports whether there ever was a certificate of another node.
func (r *roster) hadOthers() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for node := range r.past.Issues {
		if node != r.self {
			return true
		}
	}
	return false
}

// address returns where a node is expected to listen, "" if it does not belong to the cluster.
func (r *roster) address(node ids.NodeID) string { return addressOf(r.withMoves(r.all()), node) }

// moves returns the pending moves.
func (r *roster) moves() map[ids.NodeID]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.past.Moves)
}

// withMoves returns nodes with the addresses to dial, which include pending moves.
func (r *roster) withMoves(nodes []identity.Peer) []identity.Peer {
	return withAddresses(nodes, r.moves())
}

// addMove durably stores a pending move, replacing an earlier one of the same node.
func (r *roster) addMove(to identity.Peer) error {
	r.mu.Lock()
	r.past.Moves[to.Node] = to.Addr
	r.mu.Unlock()
	return r.save()
}

// dropMove removes a pending move, unless a later one has replaced it.
func (r *roster) dropMove(to identity.Peer) error {
	r.mu.Lock()
	if r.past.Moves[to.Node] == to.Addr {
		delete(r.past.Moves, to.Node)
	}
	r.mu.Unlock()
	return r.save()
}

// accept checks a name that a certificate proves against what was seen before.
func (r *roster) accept(name identity.Name) error {
	r.mu.Lock()
	last := r.past.Issues[name.Node]
	if name.AdmittedAt > last {
		r.past.Issues[name.Node] = name.AdmittedAt
	}
	r.mu.Unlock()
	switch {
	case name.AdmittedAt < last:
		return errs.New(errs.AccessDenied, "node %d was replaced at %s: this is the one that it replaced; stop it and keep it off",
			name.Node, time.Unix(last, 0).UTC().Format(time.RFC3339))
	case name.AdmittedAt > last:
		return r.save()
	}
	return nil
}

// remember stores the configuration if it has changed.
func (r *roster) remember() error {
	r.mu.Lock()
	same := slices.Equal(r.past.Nodes, r.nodes)
	r.past.Nodes = r.nodes
	r.mu.Unlock()
	if same {
		return nil
	}
	return r.save()
}

// save stores the past.
func (r *roster) save() error {
	r.saving.Lock()
	defer r.saving.Unlock()
	r.mu.Lock()
	text, err := json.Marshal(r.past)
	r.mu.Unlock()
	if err != nil {
		return errs.Wrap(errs.Invalid, err, "encode the roster")
	}
	return replaceFile(r.path, append(text, '\n'))
}
