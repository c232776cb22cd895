package describe

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"dfs/internal/api/control"
)

// WriteDisks writes a table of the disks of some nodes.
func WriteDisks(out io.Writer, nodes []control.Node) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NODE\tDISK\tPATH\tSIZE\tFREE\tGROUPS\tSTATE")
	for _, n := range nodes {
		for _, d := range n.Disks {
			size := "-"
			free := "-"
			state := d.State
			if d.Total > 0 {
				size = Bytes(d.Total)
				free = Bytes(d.Free)
			}
			if d.Removing {
				state += ", being removed"
			}
			if d.Reason != "" {
				state += ": " + d.Reason
			}
			groups := strings.Trim(strings.ReplaceAll(fmt.Sprint(d.Groups), " ", ","), "[]")
			fmt.Fprintf(w, "%d\t%d\t%s\t%s\t%s\t%s\t%s\n",
				n.Node, d.Number, Path(d.Path), size, free, cmp.Or(groups, "-"), state)
		}
	}
	return w.Flush()
}
