package upgrade

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"dfs/internal/api/control"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards/registry"
	"dfs/views"
)

// Key is the registry key of the State.
const Key = "upgrade"

func init() { registry.Declare[State](Key) }

// State is the registry's entry about formats. Its methods do no I/O.
type State struct {
	Active dataformat.Format     `json:"active"`
	Target dataformat.Format     `json:"target"` // above Active during a finalization, and otherwise the same
	Nodes  map[ids.NodeID]Record `json:"nodes"`
}

// A Record is what a node says about itself.
type Record struct {
	Incarnation uint32            `json:"incarnation"`
	Build       dataformat.Build  `json:"build"`
	Promised    dataformat.Format `json:"promised"` // the format in the node's identity
	Installed   control.Installed `json:"installed,omitzero"`
	Failure     string            `json:"failure,omitempty"` // why the node could not promise State.Target
}

// A Cluster is what the decisions need to know besides the State.
type Cluster struct {
	// Nodes are those that are configured or joining, ascending. The incarnation of a node is 0 unless the
	// node is in the root group's view.
	Nodes   []views.Member
	Clients []control.ClientVersion
}

// report stores the record of a node, and does what follows from the record. It deletes the records of
// former nodes.
func (s *State) report(node ids.NodeID, r Record, c Cluster) {
	if s.Nodes == nil { // the cluster is new, or is being made from the disks of an earlier cluster
		s.Nodes = map[ids.NodeID]Record{}
		s.Active = r.Promised
	}
	s.Nodes[node] = r
	// A promise can be ahead of the target if dfs node recover has turned the registry back. The groups may
	// have used the promised format, so the cluster must go forward again.
	s.Target = max(s.Target, r.Promised)
	maps.DeleteFunc(s.Nodes, func(id ids.NodeID, _ Record) bool {
		return id != node && !slices.ContainsFunc(c.Nodes, func(m views.Member) bool { return m.Node == id })
	})
	if !slices.ContainsFunc(c.Nodes, func(m views.Member) bool { return s.Nodes[m.Node].Promised < s.Target }) {
		s.Active = s.Target // UP1
	}
}

// newest returns the newest format that any node supports, or the target if that is newer.
func (s *State) newest(c Cluster) dataformat.Format {
	newest := s.Target
	for _, m := range c.Nodes {
		newest = max(newest, s.Nodes[m.Node].Build.Formats.Newest)
	}
	return newest
}

// begin starts the finalization of the newest format, or fails with errs.Busy if anything is in the way (UP3).
func (s *State) begin(c Cluster) error {
	obstacles := s.obstacles(c)
	if len(obstacles) == 0 {
		s.Target = s.newest(c)
		return nil
	}
	next := "nothing has changed"
	if s.Target > s.Active {
		next = fmt.Sprintf("the finalization of format %d has begun earlier, and goes on by itself", s.Target)
	}
	return hint.Add(errs.New(errs.Busy, "cannot finalize: %s", strings.Join(obstacles, "; ")),
		"%s; see: dfs upgrade status", next)
}

// obstacles says what is in the way of a finalization, and what to do.
func (s *State) obstacles(c Cluster) (all []string) {
	newest := s.newest(c)
	for _, m := range c.Nodes {
		r := s.Nodes[m.Node]
		if why := r.obstacle(m, newest); why != "" {
			all = append(all, fmt.Sprintf("node %d %s", m.Node, why))
		} else if r.Failure != "" {
			all = append(all, fmt.Sprintf("node %d cannot write its identity: %s", m.Node, r.Failure))
		}
	}
	for _, client := range c.Clients {
		// A client that is not mounted has nothing to lose. It is refused when it next connects.
		inUse := client.State != control.ClientUnmounted && client.Build != dataformat.Build{}
		if inUse && newest > s.Active && client.Build.Formats.Newest < newest.OldestClient() {
			all = append(all, fmt.Sprintf("client %d (%s) runs %v, which is too old for format %d: "+
				"upgrade the client, or run dfs client revoke %[1]d", client.Number, client.Name, client.Build, newest))
		}
	}
	return all
}

// obstacle says why the node m with record r cannot promise format f, or returns "".
func (r Record) obstacle(m views.Member, f dataformat.Format) string {
	installed := r.Installed.Build
	switch {
	case m.Incarnation == 0:
		return fmt.Sprintf("is down or catching up: wait for dfs status to say ok, "+
			"or if the node is lost, run dfs node remove %d", m.Node)
	case m.Incarnation != r.Incarnation: // the record may describe a binary that has since been replaced
		return "is starting: try again in a moment"
	case !r.Build.Formats.Contains(f):
		return fmt.Sprintf("runs %v, which lacks format %d: upgrade it", r.Build, f)
	case r.Installed.Problem != "":
		return "has an installed binary that could not start: install the running release again, or correct the configuration"
	case installed != dataformat.Build{} && !installed.Formats.Contains(f):
		return fmt.Sprintf("would run %v after a restart, which lacks format %d: install the running release again",
			installed, f)
	}
	return ""
}

// describe returns the state for dfs upgrade status.
func (s *State) describe(c Cluster) *control.Upgrade {
	u := &control.Upgrade{Active: s.Active, Newest: s.newest(c), Clients: c.Clients, Obstacles: s.obstacles(c)}
	if s.Target > s.Active {
		u.Finalizing = s.Target
	}
	for _, m := range c.Nodes {
		r := s.Nodes[m.Node]
		u.Nodes = append(u.Nodes, control.NodeVersion{
			Node: m.Node, Running: m.Incarnation != 0, Build: r.Build, Format: r.Promised, Installed: r.Installed,
		})
	}
	return u
}
