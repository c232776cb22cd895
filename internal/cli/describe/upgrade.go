package describe

import (
	"cmp"
	"fmt"
	"strings"
	"text/tabwriter"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/leaf/dataformat"
)

// Upgrade returns the text of dfs upgrade status.
func Upgrade(u *control.Upgrade) string {
	var b strings.Builder
	fmt.Fprintf(&b, "data format %d is active; %s\n", u.Active, cmp.Or(health.PendingUpgrade(u), "no upgrade is under way"))
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nNODE\tRELEASE\tFORMATS\tSTATE")
	for _, n := range u.Nodes {
		fmt.Fprintf(w, "%d\t%s\t%s\n", n.Node, buildColumns(n.Build), nodeVersionState(n))
	}
	w.Flush()
	if len(u.Clients) > 0 {
		fmt.Fprintln(w, "\nCLIENT\tRELEASE\tFORMATS\tSTATE\tNAME")
	}
	for _, c := range u.Clients {
		state := c.State
		if c.Build != (dataformat.Build{}) && c.Build.Formats.Newest < u.Active.OldestClient() {
			state += ", too old to connect"
		}
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\n", c.Number, buildColumns(c.Build), state, c.Name)
	}
	w.Flush()
	if len(u.Obstacles) > 0 {
		fmt.Fprintf(&b, "\nin the way of dfs upgrade finalize:\n  %s\n", strings.Join(u.Obstacles, "\n  "))
	}
	return b.String()
}

func buildColumns(b dataformat.Build) string {
	switch {
	case b == dataformat.Build{}:
		return "unknown\t-"
	case b.Formats.Oldest == b.Formats.Newest:
		return fmt.Sprintf("%s\t%d", b.Version(), b.Formats.Newest)
	}
	return fmt.Sprintf("%s\t%d-%d", b.Version(), b.Formats.Oldest, b.Formats.Newest)
}

func nodeVersionState(n control.NodeVersion) string {
	switch installed := n.Installed; {
	case !n.Running:
		return "down"
	case installed.Problem != "":
		return "running; its installed binary could not start: " + installed.Problem
	case installed.Build != dataformat.Build{} && installed.Build != n.Build:
		return fmt.Sprintf("running; %s is installed: run dfs node reload there", installed.Build.Version())
	}
	return "running"
}
