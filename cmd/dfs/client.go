package main

import (
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"

	"github.com/spf13/cobra"
)

const nodeDataUsage = "data directory of the node (default: the one mounted here)"

func newClient(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "client",
		Short:   "List and revoke client mounts",
		Example: "  dfs client list\n  dfs client revoke 3",
		RunE:    runGroup,
	}
	cmd.AddCommand(newClientList(e), newClientRevoke(e))
	return cmd
}

func newClientList(e *env) *cobra.Command {
	var data string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the clients of the cluster",
		Long: `List the machines that were admitted with a client token. A client is mounted, unmounted, revoked,
or expired: silent for ten seconds, so that others may take its locks. HOME is the node that watches it.`,
		Example: "  dfs client list\n  dfs client list --json",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			clients, err := askNode(cmd.Context(), e, data, control.ListClients, rpc.None{})
			if err != nil {
				return err
			}
			if asJSON {
				return printList(e.stdout, clients)
			}
			return writeClients(e.stdout, clients)
		},
	}
	cmd.Flags().StringVar(&data, "data", "", nodeDataUsage)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func newClientRevoke(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "revoke N",
		Short: "End a client's access permanently",
		Long: `End the access of client N. When the command returns, none of its operations takes effect any more and
its locks are released. Its mount ends, and the machine needs a new token to mount again.`,
		Example: "  dfs client revoke 3",
		Args:    needArgs("the number of a client"),
		RunE: func(cmd *cobra.Command, args []string) error {
			n, err := strconv.ParseUint(args[0], 10, 31)
			if err != nil {
				return usageError("dfs client list shows the numbers", "%q is not the number of a client", args[0])
			}
			if _, err := askNode(cmd.Context(), e, data, control.RevokeClient, ids.ClientID(uint32(n))); err != nil {
				return err
			}
			e.say("revoked client %d", n)
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", nodeDataUsage)
	return cmd
}

// printList prints a JSON array.
func printList[T any](w io.Writer, list []T) error {
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	return enc.Encode(append([]T{}, list...))
}

func writeClients(out io.Writer, clients []control.Client) error {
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
			address, accessText(c.ReadOnly, c.Path), c.Name)
	}
	return w.Flush()
}

// accessText describes a grant, as in "read-only /projects".
func accessText(readOnly bool, path string) string {
	if path == "" {
		path = "/"
	}
	if readOnly {
		return "read-only " + path
	}
	return "read-write " + path
}

// clientStatusText formats the output of dfs status for a client mount.
func clientStatusText(st *control.Status) string {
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
		line("access\t%s", accessText(st.Client.ReadOnly, st.Client.Path))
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
