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
func writeGroups(w *tabwriter.Writer, st *control.Status) {
	line := func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	if len(st.Groups) > 0 {
		line("\nGROUP\tREPLICAS\tSERVES\tFREE\tPENDING\tRING\tSTATE")
		for _, g := range st.Groups {
			free, local := "-", "-\t-"
			if serves(g) && !g.Unavailable {
				free = Bytes(g.Free)
			}
			if len(g.Rings) > 0 {
				local = fmt.Sprintf("%d\t%s", g.Pending, ringsText(g.Rings))
			}
			line("%d\t%s\t%s\t%s\t%s\t%s", g.Group, groupReplicasText(g), servesText(g), free, local, groupStateText(g))
		}
		w.Flush()
	}
	if r := st.Rebalancing; r != nil && len(r.Moves) > 0 {
		line("\nFROM\tTO\tSUBGROUPS\tCOPIED")
		for _, m := range r.Moves {
			line("%d\t%d\t%d\t%s of about %s", m.From, m.To, len(m.Subgroups), Bytes(m.Copied),
				Bytes(max(m.Bytes, m.Copied)))
		}
		w.Flush()
	}
}

func serves(g control.Group) bool { return g.Namespace || g.Shards > 0 }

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

func groupStateText(g control.Group) string {
	switch {
	case g.View == 0:
		return "forming"
	case g.Unavailable:
		return "not answering"
	case g.Retired:
		return "retired"
	case len(g.Members) < len(g.Nodes):
		return fmt.Sprintf("%d of %d running", len(g.Members), len(g.Nodes))
	case serves(g) && g.Free == 0:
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

// layoutText names the groups whose files are unavailable, and summarizes the work that remains.
func layoutText(st *control.Status) string {
	var parts []string
	for _, g := range st.Groups {
		if serves(g) && g.Unavailable {
			parts = append(parts, fmt.Sprintf("group %d (%s) is not answering", g.Group, servesText(g)))
		}
	}
	if st.Rebalancing != nil {
		parts = append(parts, Rebalancing(st.Rebalancing))
	}
	return cmp.Or(strings.Join(parts, "; "), "settled")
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
