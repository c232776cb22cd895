package describe

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"dfs/internal/api/control"
)

// writeGroups writes the tables of groups and of the moves between them.
func writeGroups(w *tabwriter.Writer, st *control.Status, details bool) {
	line := func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	groups := slices.DeleteFunc(slices.Clone(st.Groups), func(g control.Group) bool {
		return !details && (g.Group == 0 || g.Retired && !g.HasFiles())
	})
	if len(groups) == 0 {
		return
	}
	groups, note := shorten(groups, "group", details, func(g control.Group) bool {
		return groupStateText(g, st.Replicas) == "ok" && slices.Equal(g.Nodes, g.Wanted)
	})
	row := func(start, local, state string) {
		if details {
			start += "\t" + local
		}
		line("%s\t%s", start, state)
	}
	line("")
	if len(groups) > 0 {
		row("GROUP\tREPLICAS\tSERVES\tFREE", "PENDING\tRING", "STATE")
	}
	for _, g := range groups {
		free := "-"
		local := "-\t-"
		if g.HasFiles() && !g.Unavailable {
			free = Bytes(g.Free)
		}
		if len(g.Rings) > 0 {
			local = fmt.Sprintf("%d\t%s", g.Pending, ringsText(g.Rings))
		}
		start := fmt.Sprintf("%d\t%s\t%s\t%s", g.Group, groupReplicasText(g), servesText(g), free)
		row(start, local, groupStateText(g, st.Replicas))
	}
	endTable(w, note)
	if r := st.Rebalancing; details && r != nil && len(r.Moves) > 0 {
		line("\nFROM\tTO\tSUBGROUPS\tCOPIED")
		for _, m := range r.Moves {
			line("%d\t%d\t%d\t%s of about %s", m.From, m.To, len(m.Subgroups), Bytes(m.Copied),
				Bytes(max(m.Bytes, m.Copied)))
		}
		w.Flush()
	}
}

func groupReplicasText(g control.Group) string {
	switch {
	case len(g.Nodes) == 0:
		return idsText(g.Wanted)
	case g.Group == 0 && len(g.Nodes) > 8:
		return "all nodes"
	case !slices.Equal(g.Nodes, g.Wanted):
		return idsText(g.Nodes) + " (moving to " + idsText(g.Wanted) + ")"
	}
	return idsText(g.Nodes)
}

func servesText(g control.Group) string {
	var parts []string
	if g.Namespace {
		parts = append(parts, "namespace")
	}
	if g.Shards > 0 {
		parts = append(parts, Count(g.Shards, "shard"))
	}
	if len(parts) == 0 {
		return "-"
	}
	return strings.Join(parts, ", ")
}

func groupStateText(g control.Group, replicas int) string {
	switch {
	case g.View == 0:
		return "forming"
	case g.Unavailable:
		return "not answering"
	case g.Retired:
		return "retired"
	case len(g.Members) < len(g.Nodes):
		return fmt.Sprintf("%d of %d running", len(g.Members), len(g.Nodes))
	case g.LacksCopies(replicas):
		return fmt.Sprintf("%d of %d copies", len(g.Members), g.Copies(replicas))
	case g.HasFiles() && g.Free == 0:
		return "full"
	}
	return "ok"
}

// spaceText shows the free space of a node's disk, if it is known.
func spaceText(n control.Node) string {
	if n.Total == 0 {
		return "-"
	}
	return Bytes(n.Free) + " of " + Bytes(n.Total)
}

// layoutText compares the layout with the one that is wanted, and summarizes the work that remains. Without
// details, it gives only the first reason why work waits.
func layoutText(st *control.Status, details bool) string {
	var parts []string
	var down, short int
	for _, g := range st.Groups {
		switch {
		case g.HasFiles() && g.Unavailable:
			down++
		case g.LacksCopies(st.Replicas):
			short++
		}
	}
	if down > 0 {
		parts = append(parts, Count(down, "group")+" not answering")
	}
	if short > 0 {
		parts = append(parts, Count(short, "group")+" with fewer")
	}
	switch {
	case len(st.Groups) > 0 && st.Groups[0].Unavailable:
		parts = append(parts, "no change is possible without a quorum")
	case st.Rebalancing != nil:
		r := *st.Rebalancing
		if more := len(r.Waiting) - 1; more > 0 && !details {
			r.Waiting = []string{fmt.Sprintf("%s (and %d more: --verbose)", r.Waiting[0], more)}
		}
		parts = append(parts, Rebalancing(&r))
	}
	replicas := Count(st.Replicas, "replica")
	if down+short > 0 {
		replicas += " wanted"
	}
	return replicas + ", " + cmp.Or(strings.Join(parts, "; "), "settled")
}

// Rebalancing summarizes the work that remains, and says why any of it waits.
func Rebalancing(r *control.Rebalancing) string {
	var parts []string
	if r.Subgroups > 0 {
		parts = append(parts, fmt.Sprintf("%s (%s) to move", Count(r.Subgroups, "subgroup"), Bytes(r.Bytes)))
	}
	if r.Groups > 0 {
		parts = append(parts, Count(r.Groups, "group")+" changing replicas")
	}
	text := "rebalancing"
	if r.Stalled {
		text = "waiting for nodes that are down"
	}
	if len(parts) > 0 {
		text += ": " + strings.Join(parts, ", ")
	}
	return strings.Join(append([]string{text}, r.Waiting...), "; ")
}
