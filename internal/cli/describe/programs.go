package describe

import (
	"fmt"
	"text/tabwriter"

	"dfs/internal/api/control"
)

// writePrograms writes the table of services and objects, with a line for each copy. Without details,
// a long table has only one line for each program.
func writePrograms(w *tabwriter.Writer, st *control.Status, details bool) {
	line := func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	rows := len(st.Programs)
	for _, p := range st.Programs {
		rows += max(1, len(p.Copies))
	}
	if !details && rows > 2*maxRows {
		writeProgramCounts(w, st.Programs)
		return
	}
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

func writeProgramCounts(w *tabwriter.Writer, all []control.Program) {
	ready := func(p control.Program) (count int) {
		for _, c := range p.Copies {
			if c.Ready {
				count++
			}
		}
		return count
	}
	programs, note := shorten(all, "program", false, func(p control.Program) bool {
		return ready(p) >= max(1, len(p.Copies))
	})
	fmt.Fprintln(w)
	if len(programs) > 0 {
		fmt.Fprintln(w, "NAME\tKIND\tSTATE")
	}
	for _, p := range programs {
		fmt.Fprintf(w, "%s\t%s\t%d of %d copies ready\n", p.Name, p.Kind, ready(p), len(p.Copies))
	}
	endTable(w, note)
}
