package membership

import (
	"slices"
	"strings"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/fabric/verbs"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/shards"
)

// AddIdentity fills in the configured nodes and the link security.
func (m *Manager) AddIdentity(st *control.Status) {
	moves := m.roster.Moves()
	for _, p := range datadir.WithAddresses(m.roster.All(), moves) {
		st.Nodes = append(st.Nodes, control.Node{
			Node: p.Node, Address: p.Addr, MovePending: moves[p.Node] != "",
			Connected: p.Node == m.cfg.ID || m.links.connected(p.Node),
		})
	}
	if !m.standalone() {
		st.Links = control.LinksPlain
		until := m.creds.Certificate().NotAfter
		st.Certificate = &until
		st.Keys = m.keys.status()
		if !m.data.Identity.Insecure {
			st.Links = control.LinksTLS
		}
	}
}

// AddView fills in the members of the view and the learners. Call AddIdentity first.
func (m *Manager) AddView(st *control.Status, engine *shards.Status) {
	addresses := m.roster.Others()
	addresses[m.cfg.ID] = m.cfg.Advertised()
	st.View = engine.View.ID
	for _, member := range engine.View.Members {
		st.Members = append(st.Members, control.Member{
			Node: member.Node, Address: addresses[member.Node],
			Connected: member.Node == m.cfg.ID || m.links.connected(member.Node),
		})
	}
	for i := range st.Nodes {
		st.Nodes[i].InView = engine.Open && engine.View.Rank(st.Nodes[i].Node) >= 0
		st.Nodes[i].Full = slices.Contains(engine.Full, st.Nodes[i].Node)
	}
	AddSlow(st, engine)
	if !m.standalone() {
		for _, p := range m.admission.learners() {
			st.Nodes = append(st.Nodes, control.Node{
				Node: p.Node, Address: p.Addr, Connected: m.links.connected(p.Node), Expected: true,
			})
		}
	}
}

// Mismatches converts the mismatches that an engine reports.
func Mismatches(engine *shards.Status) (all []control.Mismatch) {
	for _, m := range engine.Mismatches {
		all = append(all, control.Mismatch(m))
	}
	return all
}

// AddSlow adds the slow nodes and the lags that one engine reports to those in st.
func AddSlow(st *control.Status, engine *shards.Status) {
	for i := range st.Nodes {
		n := &st.Nodes[i]
		n.Lag = max(n.Lag, engine.Lag[n.Node].Round(time.Millisecond).Seconds())
		for _, m := range engine.Slow {
			if m.Node == n.Node {
				n.Slow = m.Cause.String()
				n.Demoted = n.Demoted || m.Demoted
				n.InView = n.InView && !m.Demoted // a learner's own view is the one that it has left
			}
		}
	}
}

// WaitReason explains to the operator why the node is not serving.
func (m *Manager) WaitReason() string {
	if !m.standalone() && m.keys.Problem() != "" {
		return m.keys.Problem()
	}
	if trouble := m.links.problems(); trouble != "" {
		if moved := m.UnannouncedMove(); moved != "" && !strings.Contains(trouble, moved) {
			trouble += "; " + moved
		}
		return trouble
	}
	return "agreeing on a view with the other nodes"
}

// linkReporter is a fabric that can describe its links.
type linkReporter interface{ Links() []verbs.Link }

// AddLinks fills in the transport of each link.
func (m *Manager) AddLinks(st *control.Status) {
	l, ok := m.fab.(linkReporter)
	if !ok {
		return
	}
	links := map[ids.NodeID]verbs.Link{}
	for _, link := range l.Links() {
		links[link.Peer] = link
	}
	for i := range st.Nodes {
		link := links[st.Nodes[i].Node]
		st.Nodes[i].Transport = link.Transport
		st.Nodes[i].Why = link.Reason
	}
}
