package main

import (
	"fmt"
	"strconv"
	"text/tabwriter"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/devcluster"
	"dfs/internal/linux/mountpoint"

	"github.com/spf13/cobra"
)

func newDevStatus(e *env) *cobra.Command {
	return &cobra.Command{
		Use:     "status DIR",
		Short:   "Show the state of each node",
		Long:    "Show each node's process, state, delivered and persisted versions, log size and mount.",
		Example: "  dfs dev status /tmp/dfs",
		Args:    needArgs("a directory"),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := devcluster.Open(args[0])
			if err != nil {
				return err
			}
			defer c.Close()
			w := tabwriter.NewWriter(e.stdout, 0, 0, 2, ' ', 0)
			fmt.Fprintln(w, "NODE\tPROCESS\tSTATE\tVIEW\tDELIVERED\tPERSISTED\tLOG\tMOUNT")
			for _, n := range c.All() {
				fmt.Fprintln(w, devStatusRow(n.State(cmd.Context())))
			}
			return w.Flush()
		},
	}
}

// devStatusRow formats one node as a table row.
func devStatusRow(s devcluster.State) string {
	process := "-"
	state := "stopped"
	view := "-"
	delivered := "-"
	persisted := "-"
	size := "-"
	if s.PID != 0 {
		process = strconv.Itoa(s.PID)
		state = "no answer"
	}
	name := strconv.Itoa(s.Node.N)
	if s.Node.Client {
		name = "client" + name
	}
	if st := s.Status; st != nil && s.Node.Client {
		state = string(st.Phase)
	} else if st != nil {
		state = string(st.Phase)
		size = describe.Bytes(int64(st.Log.End))
		if st.View != 0 {
			view = strconv.Itoa(int(st.View))
		}
		delivered, persisted = frontiers(st)
	}
	mount := s.Node.Config.Mount
	switch {
	case s.Mount == mountpoint.Free:
		mount += " (not mounted)"
	case s.Mount == mountpoint.Stale && s.PID != 0:
		mount += " (not mounted yet)"
	case s.Mount == mountpoint.Stale:
		mount += " (stale: its process is gone)"
	}
	return fmt.Sprintf("%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s", name, process, state, view, delivered, persisted, size,
		mount)
}

// frontiers returns the delivered and persisted versions of the namespace.
func frontiers(st *control.Status) (delivered, persisted string) {
	if len(st.Subgroups) == 0 {
		return "-", "-"
	}
	return st.Subgroups[0].Delivered, st.Subgroups[0].Persisted
}
