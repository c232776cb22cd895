package main

import (
	"cmp"
	"fmt"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"

	"github.com/spf13/cobra"
)

func newKeys(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "keys",
		Short:   "Replace the cluster's certificate authority",
		Example: "  dfs keys rotate\n  dfs keys status",
		RunE:    runGroup,
	}
	cmd.AddCommand(newKeysRotate(e), newKeysStatus(e), newKeysTrust(e))
	return cmd
}

func newKeysRotate(e *env) *cobra.Command {
	var data string
	var absent []string
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Replace the certificate authority and the keys of all nodes",
		Long: `Replace the certificate authority and the keys of all nodes, while the cluster serves. Do this when
a disk with a node's data directory has left your hands, after you have removed or replaced that node.
Afterwards the old keys, all unused tokens and all issuer tokens are refused. Every node gets
keys/authority.key anew.

A node that is down gets the new keys when it returns, on proof of its own key. Whoever has its disk
can give that proof, so the command refuses unless you vouch for the node with --absent. Clients follow
by themselves when they next connect.

Once begun, a rotation goes on without this command, and no node can join until the new keys are in
force. It is always safe to run the command again.`,
		Example: "  dfs keys rotate\n  dfs keys rotate --absent 4,5",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			var nodes []ids.NodeID
			for _, text := range absent {
				id, err := parseNode(cmd, text)
				if err != nil {
					return err
				}
				nodes = append(nodes, id)
			}
			// The list serves only for a reminder, so its failure must not keep anyone from replacing the keys.
			tokens, _ := askNode(cmd.Context(), e, data, control.ListTokens, rpc.None{})
			if err := cmd.Context().Err(); err != nil {
				return err
			}
			keys, err := askNode(cmd.Context(), e, data, control.RotateKeys, nodes)
			if err != nil {
				return err
			}
			e.say("replaced the keys; the certificate authority is now %.8s", keys.Authority)
			if waiting := describe.Rotation(keys); waiting != "" {
				e.say("%s", waiting)
			}
			for _, t := range tokens {
				if !t.Issuer || t.State != control.TokenValid {
					continue
				}
				next := "dfs token create --issuer --path " + hint.Quote(cmp.Or(t.Path, "/"))
				if data != "" {
					next += " --data " + hint.Quote(data)
				}
				e.say("the issuer token %s no longer works; give its holder a new one: %s", t.ID, next)
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", nodeDataUsage)
	cmd.Flags().StringSliceVar(&absent, "absent", nil, "`nodes` that may be down, and whose disks are safe")
	return cmd
}

func newKeysStatus(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the certificate authority, and whom a rotation waits for",
		Long: `Show the fingerprint of the certificate authority that this node uses, and the nodes and clients
that do not use it yet. dfs status --json has the same under "keys".`,
		Example: "  dfs keys status",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			st, err := e.askStatus(cmd.Context(), data)
			if err != nil {
				return err
			}
			if st.Keys == nil {
				return errs.New(errs.NotSupported, "this is not a node of a cluster with a certificate authority")
			}
			fmt.Fprintf(e.stdout, "authority %s, generation %d\n", st.Keys.Authority, st.Keys.Generation)
			if waiting := describe.Rotation(st.Keys); waiting != "" {
				fmt.Fprintln(e.stdout, waiting)
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", nodeDataUsage)
	return cmd
}

func newKeysTrust(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "trust FINGERPRINT",
		Short: "Tell a node that was absent which authority is the true one",
		Long: `A node that has missed a rotation believes the new authority if most of the nodes that it knows
vouch for it. If too many of those have left since, it waits, and dfs status says so. Take the
fingerprint from dfs keys status on a node that serves, and give it to the waiting node with this
command. The node keeps its data.`,
		Example: "  dfs keys trust 9f86d081884c7d65… --data /var/lib/dfs",
		Args:    needArgs("a fingerprint"),
		RunE: func(cmd *cobra.Command, args []string) error {
			var f identity.Fingerprint
			if f.UnmarshalText([]byte(args[0])) != nil {
				return usageError("copy all 64 digits from dfs keys status", "%q is not a fingerprint", args[0])
			}
			if _, err := askNode(cmd.Context(), e, data, control.TrustAuthority, f); err != nil {
				return err
			}
			e.say("this node now uses the certificate authority %s", f.Short())
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", nodeDataUsage)
	return cmd
}
