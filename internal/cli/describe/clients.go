package describe

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
)

// WriteClients writes a table of clients.
func WriteClients(out io.Writer, clients []control.Client) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "CLIENT\tSTATE\tSINCE\tHOME\tADDRESS\tACCESS\tMOUNT")
	for _, c := range clients {
		home := "-"
		address := "-"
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

// clientsText counts the clients of a status.
func clientsText(clients []control.Client) string {
	states := map[string]int{}
	for _, c := range clients {
		states[c.State]++
	}
	text := fmt.Sprintf("%d mounted", states[control.ClientMounted])
	if expired := states[control.ClientExpired]; expired > 0 {
		text += fmt.Sprintf(", %d expired", expired)
	}
	return text
}

// writeClient writes the rest of the status of a client mount.
func writeClient(w *tabwriter.Writer, st *control.Status, details bool) {
	line := func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	var home ids.NodeID
	if c := st.Client; c != nil {
		home = c.Home
		line("mount\t%s", st.Mount)
		writeLimits(w, st.Limits, details)
		if details {
			line("process\t%d, up %v, dfs %s", st.PID, st.Now.Sub(st.Started).Round(time.Second), st.Program)
			line("data\t%s", st.Data)
			line("links\t%s", linksText(st.Links))
		}
		if len(st.Nodes) > 0 {
			line("access\t%s", Access(c.ReadOnly, c.Path, nil))
		}
	}
	w.Flush()
	if len(st.Nodes) == 0 {
		return
	}
	nodes, note := shorten(st.Nodes, "node", details, func(n control.Node) bool { return n.InView && n.Node != home })
	line("\nNODE\tHOST\tADDRESS\tSTATE")
	for _, n := range nodes {
		state := "not connected"
		switch {
		case n.Node == home:
			state = "connected, home"
		case n.Connected:
			state = "connected"
		case n.InView:
			state = "up" // a client connects only to the nodes that it needs
		}
		line("%d\t%s\t%s\t%s", n.Node, cmp.Or(n.Host, "-"), n.Address, state)
	}
	endTable(w, note)
}
