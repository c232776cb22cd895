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

	"golang.org/x/sys/unix"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
	"dfs/internal/ids"
	"dfs/views"
)

// rosterName is the name of the roster file in the data directory.
const rosterName = "roster"

// roster is this node's record of the configured nodes and their addresses. It also remembers
// admission times, to reject the certificates of replaced nodes.
type roster struct {
	self      ids.NodeID
	overrides map[ids.NodeID]string // addresses from Config.Peers, which take precedence
	path      string

	saving sync.Mutex // serializes writes of the file; acquired before mu

	mu     sync.Mutex
	nodes  []identity.Peer // the configured nodes, this one included, ascending; guarded by mu
	stored rosterFile      // guarded by mu
}

// rosterFile is the persistent part of the roster.
type rosterFile struct {
	// Issues holds the latest admission time seen in each node's certificates, in Unix seconds.
	Issues map[ids.NodeID]int64 `json:"issues,omitempty"`
	// Nodes is a backup of the configuration, used if the view state is lost.
	Nodes []identity.Peer `json:"nodes,omitempty"`
	// Moves holds the new addresses that the cluster has not committed yet (ND9).
	Moves map[ids.NodeID]string `json:"moves,omitempty"`
}

// newRoster loads the roster file. nodes is the configuration to use if the file has none.
func newRoster(data string, self ids.NodeID, nodes []identity.Peer, fixed map[ids.NodeID]string) (*roster, error) {
	r := &roster{self: self, overrides: fixed, path: filepath.Join(data, rosterName)}
	text, err := os.ReadFile(r.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, errs.Wrap(errs.IO, err, "read the roster")
	}
	if err == nil {
		if err := json.Unmarshal(text, &r.stored); err != nil {
			return nil, hint.Add(damaged(r.path), "remove that file and start the node: it rebuilds it")
		}
	}
	if r.stored.Issues == nil {
		r.stored.Issues = map[ids.NodeID]int64{}
	}
	if r.stored.Moves == nil {
		r.stored.Moves = map[ids.NodeID]string{}
	}
	if len(r.stored.Nodes) > 0 {
		nodes = r.stored.Nodes
	}
	r.set(nodes)
	return r, nil
}

// storedRoster returns the roster of a stopped node, with the latest configuration on its disk.
func storedRoster(data string, id dirIdentity) (*roster, error) {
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
	nodes = withAddresses(nodes, r.overrides)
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

// configured is like all, but returns the type that package views uses.
func (r *roster) configured() []views.Peer {
	var all []views.Peer
	for _, p := range r.all() {
		all = append(all, views.Peer(p))
	}
	return all
}

// others returns the addresses at which to dial the other nodes.
func (r *roster) others() map[ids.NodeID]string {
	others := map[ids.NodeID]string{}
	for _, p := range r.withMoves(r.all()) {
		if p.Node != r.self {
			others[p.Node] = p.Addr
		}
	}
	return others
}

// hadOthers reports whether this node has ever seen another node's certificate.
func (r *roster) hadOthers() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for node := range r.stored.Issues {
		if node != r.self {
			return true
		}
	}
	return false
}

// address returns the address at which to dial a node, or "" if it is not configured.
func (r *roster) address(node ids.NodeID) string { return addressOf(r.withMoves(r.all()), node) }

// moves returns the pending moves.
func (r *roster) moves() map[ids.NodeID]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.stored.Moves)
}

// withMoves returns nodes with the addresses to dial, which include pending moves.
func (r *roster) withMoves(nodes []identity.Peer) []identity.Peer {
	return withAddresses(nodes, r.moves())
}

// addMove durably stores a pending move, replacing an earlier one of the same node.
func (r *roster) addMove(to identity.Peer) error {
	r.mu.Lock()
	r.stored.Moves[to.Node] = to.Addr
	r.mu.Unlock()
	return r.save()
}

// dropMove removes a pending move, unless a later one has replaced it.
func (r *roster) dropMove(to identity.Peer) error {
	r.mu.Lock()
	if r.stored.Moves[to.Node] == to.Addr {
		delete(r.stored.Moves, to.Node)
	}
	r.mu.Unlock()
	return r.save()
}

// accept records the admission time of a verified certificate. It fails with errs.AccessDenied if
// the node has been replaced since.
func (r *roster) accept(name identity.Name) error {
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

// saveNodes persists the configuration if it has changed.
func (r *roster) saveNodes() error {
	r.mu.Lock()
	same := slices.Equal(r.stored.Nodes, r.nodes)
	r.stored.Nodes = r.nodes
	r.mu.Unlock()
	if same {
		return nil
	}
	return r.save()
}

// save writes the roster file.
func (r *roster) save() error {
	r.saving.Lock()
	defer r.saving.Unlock()
	r.mu.Lock()
	text, err := json.Marshal(r.stored)
	r.mu.Unlock()
	if err != nil {
		return errs.Wrap(errs.Invalid, err, "encode the roster")
	}
	return replaceFile(r.path, append(text, '\n'))
}

// knows reports whether node is configured or, like a learner, is known only by its certificate.
func (r *roster) knows(node ids.NodeID) bool {
	if r.address(node) != "" {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stored.Issues[node] != 0
}

// restoreOwner gives the roster file to the owner of the identity file, so that the node can still
// read it after a change made under sudo.
func (r *roster) restoreOwner() error {
	var owner unix.Stat_t
	if os.Geteuid() != 0 || unix.Stat(filepath.Join(filepath.Dir(r.path), identityName), &owner) != nil {
		return nil
	}
	return os.Lchown(r.path, int(owner.Uid), int(owner.Gid))
}

// addressOf returns the address of a node, or "" if it is not among nodes.
func addressOf(nodes []identity.Peer, node ids.NodeID) string {
	if i := slices.IndexFunc(nodes, func(p identity.Peer) bool { return p.Node == node }); i >= 0 {
		return nodes[i].Addr
	}
	return ""
}

// withAddresses returns a copy of nodes with the given addresses substituted.
func withAddresses(nodes []identity.Peer, addresses map[ids.NodeID]string) []identity.Peer {
	nodes = slices.Clone(nodes)
	for i, p := range nodes {
		if address := addresses[p.Node]; address != "" {
			nodes[i].Addr = address
		}
	}
	return nodes
}
