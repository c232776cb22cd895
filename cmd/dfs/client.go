package main

import (
	"encoding/json"
	"io"
	"strconv"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"

	"github.com/spf13/cobra"
)

const nodeDataUsage = "data directory of the node (default: the one mounted here)"

func newClient(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "client",
		Short:   "List, revoke and upgrade client mounts",
		Example: "  dfs client list\n  dfs client revoke 3",
		RunE:    runGroup,
	}
	cmd.AddCommand(newClientList(e), newClientRevoke(e), newClientReload(e))
	return cmd
}

func newClientList(e *env) *cobra.Command {
	var data string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the clients of the cluster",
		Long: `List the machines that were admitted with a client token. A client is mounted, unmounted, revoked,
or expired: silent for ten seconds, so that others may take its locks. HOME is the node that watches it.
A program calls replicated objects, and mounts nothing. A revoked client is listed for a day.`,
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
			return describe.WriteClients(e.stdout, clients)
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
