package describe

import (
	"fmt"
	"text/tabwriter"

	"dfs/internal/api/control"
)

// writePrograms writes the table of services and objects, with a line for each copy.
func writePrograms(w *tabwriter.Writer, st *control.Status) {
	line := func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	if len(st.Programs) > 0 {
		line("\nNAME\tKIND\tNODE\tSTATE")
	}
	for _, p := range st.Programs {
		line("%s\t%s\t-\t%s", p.Name, p.Kind, p.Summary)
		for _, c := range p.Copies {
			line("\t\t%d\t%s", c.Node, c.Status)
		}
		if len(p.Copies) == 0 {
			line("\t\t-\tnot running")
		}
	}
	if st.ProgramsIncomplete {
		line("\nsome services and objects may be missing: a group does not answer, or there are too many")
	}
	w.Flush()
}
