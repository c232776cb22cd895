package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
)

// Assess returns the health of the cluster according to the status of a node.
func Assess(st *control.Status) control.Health {
	c := cluster{st}
	return c.judge(slices.Concat(c.ownFaults(), c.nodeFaults(), c.groupFaults(), c.backupFaults(), c.upgradeFaults()), nil)
}

// AssessClient returns the health of the cluster for the client whose status is st. home is the overview
// of the client's home node, or nil if st.Phase is not control.Serving. unreachable has the groups for
// which the client is waiting, with the time at which that began.
func AssessClient(st *control.Status, home *control.Overview, unreachable map[ids.Group]time.Time) control.Health {
	c := cluster{st}
	faults := []control.Fault(nil)
	if st.Clock.Problem != "" {
		faults = append(faults, control.Fault{Kind: ClockWrong, Detail: st.Clock.Problem})
	}
	if st.Installed.Problem != "" {
		faults = append(faults, control.Fault{Kind: BinaryUnusable, Detail: st.Installed.Problem})
	}
	if home == nil {
		return c.judge(append(faults, control.Fault{Kind: NotServing, Since: st.PhaseSince}), nil)
	}
	problems := slices.Clone(home.Health.Problems)
	c.Status = home.Status()
	for _, g := range home.Groups {
		if since, waits := unreachable[g.Group]; waits && !g.Unavailable && !home.Health.Has(Restoring) {
			problems = append(problems, control.Problem{
				Fault: control.Fault{Kind: GroupDown, Group: &g.Group, Since: since}, Verdict: control.Unavailable,
				Summary: fmt.Sprintf("this client cannot reach group %d, so calls on its files wait", g.Group),
				Next:    "It keeps trying. Check the network from here to " + c.names(g.Members) + ".",
			})
		}
	}
	return c.judge(faults, problems)
}

// Silent returns the health that follows when a node, a client or a mount gives no status.
func Silent(summary, next string) control.Health { return unavailable(NoAnswer, summary, next) }

// Halted is Silent for a node or a client that has stopped because its cluster was rolled back.
func Halted(summary, next string) control.Health { return unavailable(RolledBack, summary, next) }

func unavailable(kind control.Kind, summary, next string) control.Health {
	p := control.Problem{
		Fault: control.Fault{Kind: kind}, Verdict: control.Unavailable, Summary: summary, Next: next,
	}
	return control.Health{Verdict: p.Verdict, Summary: summary, Problems: []control.Problem{p}}
}

// ownFaults returns why the reporting node does not serve, or else what it knows about the keys.
func (c cluster) ownFaults() []control.Fault {
	switch {
	case c.Phase == control.Serving && c.Keys.Unfinished():
		return []control.Fault{{Kind: KeysWaiting, Since: c.Keys.Since}}
	case c.Phase == control.Serving:
		return nil
	case c.Phase == control.Waiting && c.Restoring && c.hasView(): // backupFaults has the reason
		return nil
	case c.Keys != nil && c.Keys.Problem != "": // its peers run, and the network is sound
	case c.Phase == control.Waiting && !c.hasView() && 2*c.count(isConnected) <= c.count(isAny):
		return []control.Fault{{Kind: NoQuorum, Since: c.PhaseSince}}
	}
	return []control.Fault{{Kind: NotServing, Node: c.Node, Since: c.PhaseSince}}
}

func (c cluster) nodeFaults() (faults []control.Fault) {
	if len(c.Groups) == 0 { // the node is starting or stopping, and has no links
		return nil
	}
	for _, n := range c.Nodes {
		add := func(k control.Kind, since time.Time) {
			faults = append(faults, control.Fault{Kind: k, Node: n.Node, Since: since})
		}
		switch {
		case n.Expected: // it is joining; if it takes the place of another node, groupFaults has the missing copies
			continue
		case !n.Connected:
			add(NodeDown, n.DownSince)
			continue
		case n.Slow != "":
			add(NodeSlow, n.DownSince)
		case !n.InView && c.hasView():
			add(NodeBehind, n.DownSince)
		}
		faults = append(faults, n.Faults...)
		for _, d := range n.Disks {
			if d.Broken() {
				faults = append(faults, control.Fault{Kind: DiskDown, Node: n.Node, Disk: d.Path, Since: d.Since})
			}
		}
		if n.Full && !slices.ContainsFunc(n.Faults, func(f control.Fault) bool { return f.Kind == DiskFull }) {
			add(DiskFull, time.Time{}) // the node has not published it yet
		}
	}
	return faults
}

func (c cluster) groupFaults() (faults []control.Fault) {
	for _, g := range c.Groups {
		for _, m := range g.Mismatches {
			if !m.Resolved {
				faults = append(faults, control.Fault{
					Kind: ReplicaDiffers, Node: m.Node, Group: &g.Group, Since: m.At.Time(),
				})
			}
		}
		var left []time.Time // when each replica that is down has left
		for _, id := range g.Nodes {
			if since := c.node(id).DownSince; !since.IsZero() {
				left = append(left, since)
			}
		}
		for _, id := range g.Nodes {
			for _, d := range c.node(id).Disks {
				if d.Broken() && slices.Contains(d.Groups, g.Group) {
					left = append(left, d.Since)
				}
			}
		}
		slices.SortFunc(left, time.Time.Compare)
		switch {
		case len(left) > 0:
		case g.Unavailable: // its last view may be much older
			left = []time.Time{{}}
		default:
			left = []time.Time{g.ViewSince}
		}
		switch {
		case !g.HasFiles():
		case g.Unavailable && c.Restoring: // no group serves files before the restore ends
		case g.Unavailable:
			faults = append(faults, control.Fault{Kind: GroupDown, Group: &g.Group, Since: left[len(left)-1]})
		case g.LacksCopies(c.Replicas):
			faults = append(faults, control.Fault{Kind: CopiesMissing, Group: &g.Group, Since: left[0]})
		}
	}
	return faults
}

// judge explains faults, adds them to problems, and draws the verdict.
func (c cluster) judge(faults []control.Fault, problems []control.Problem) control.Health {
	for _, f := range faults {
		problems = append(problems, c.explain(f))
	}
	if len(problems) == 0 {
		summary := c.inventory()
		if pending := PendingUpgrade(c.Upgrade); pending != "" {
			summary += "; " + pending
		}
		return control.Health{Verdict: control.OK, Summary: summary, Problems: []control.Problem{}}
	}
	slices.SortStableFunc(problems, func(a, b control.Problem) int { return cmp.Compare(rank(a.Kind), rank(b.Kind)) })
	h := control.Health{Verdict: problems[0].Verdict, Summary: problems[0].Summary, Problems: problems}
	for _, p := range problems {
		if p.Verdict == h.Verdict && !p.Since.IsZero() && (h.Since.IsZero() || p.Since.Before(h.Since)) {
			h.Since = p.Since
		}
	}
	return h
}

// rank returns the index of a kind in kinds, or len(kinds) for one that only a newer node knows.
func rank(name control.Kind) int {
	if i := slices.IndexFunc(kinds, func(k kind) bool { return k.name == name }); i >= 0 {
		return i
	}
	return len(kinds)
}

func (c cluster) explain(f control.Fault) control.Problem {
	k := kind{verdict: control.Degraded, summary: "{node} reports " + string(f.Kind), next: "See dfs status there."}
	if i := rank(f.Kind); i < len(kinds) {
		k = kinds[i]
	}
	if k.explain != nil {
		k.summary, k.next = k.explain(c, f)
		return control.Problem{Fault: f, Verdict: k.verdict, Summary: k.summary, Next: k.next}
	}
	group := "a group"
	if f.Group != nil {
		group = fmt.Sprint("group ", *f.Group)
	}
	fill := strings.NewReplacer("{node}", c.name(f.Node), "{group}", group).Replace
	return control.Problem{Fault: f, Verdict: k.verdict, Summary: fill(k.summary), Next: fill(k.next)}
}

// inventory describes a cluster without problems.
func (c cluster) inventory() string {
	copies := 0
	for _, g := range c.Groups {
		if g.HasFiles() && (copies == 0 || len(g.Members) < copies) {
			copies = len(g.Members)
		}
	}
	nodes := fmt.Sprintf("all %d nodes are up", c.count(isAny))
	if c.count(isAny) <= 1 {
		nodes = "the only node is up"
	}
	if copies <= 1 {
		return nodes + ", with 1 copy of the files"
	}
	return fmt.Sprintf("%s, with %d copies of the files", nodes, copies)
}
