package describe

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/api/control"
)

// WriteClients writes a table of clients.
func WriteClients(out io.Writer, clients []control.Client) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "CLIENT\tSTATE\tSINCE\tHOME\tADDRESS\tACCESS\tMOUNT")
	for _, c := range clients {
		home, address := "-", "-"
		if c.Home != 0 {
			home = fmt.Sprint(c.Home)
		}
		if c.Address != "" {
			address = c.Address
		}
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%s\t%s\t%s\n", c.Number, c.State, c.Since.Local().Format(time.RFC3339), home,
			address, Access(c.ReadOnly, c.Path, c.Objects), c.Name)
	}
	return w.Flush()
}

// Access describes a grant, as in "read-only /projects".
func Access(readOnly bool, path string, objects []string) string {
	if len(objects) > 0 {
		path = "objects " + strings.Join(objects, ",")
	} else if path == "" {
		path = "/"
	}
	if readOnly {
		return "read-only " + path
	}
	return "read-write " + path
}

// ClientStatus formats the output of dfs status for a client mount.
func ClientStatus(st *control.Status) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	line := func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	phase := string(st.Phase)
	if st.Reason != "" {
		phase += ": " + st.Reason
	}
	line("client\t%d of cluster %s, %s", st.Client.Number, st.Cluster, phase)
	if st.Clock.Problem != "" {
		line("clock\t%s", st.Clock.Problem)
	}
	line("process\t%d, up %v, dfs %s", st.PID, st.Now.Sub(st.Started).Round(time.Second), st.Program)
	line("mount\t%s", st.Mount)
	line("data\t%s", st.Data)
	line("links\t%s", linksText(st.Links))
	if len(st.Nodes) > 0 {
		line("access\t%s", Access(st.Client.ReadOnly, st.Client.Path, nil))
		w.Flush()
		line("\nNODE\tADDRESS\tSTATE")
	}
	for _, n := range st.Nodes {
		state := "not connected"
		if n.Node == st.Client.Home {
			state = "connected, home"
		} else if n.Connected {
			state = "connected"
		}
		line("%d\t%s\t%s", n.Node, n.Address, state)
	}
	w.Flush()
	return b.String()
}
