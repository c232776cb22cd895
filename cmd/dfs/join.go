package main

import (
	"fmt"
	"strings"

	"dfs/internal/linux/systemd"
	"dfs/internal/node"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"

	"github.com/spf13/cobra"
)

const joinHelp = `Add this machine to a cluster, using a token from dfs token create.

The token lists some members, of which one must be running. That member is authenticated before it
sees the token. The new node receives its ID, its certificate and the member list, and its settings
are written to DIR/node.toml. Run it with dfs node --data DIR, or pass --start. It becomes a voting
member once it has caught up.

Before the token is spent, the cluster connects back to the address of --advertise or --listen. If
that fails, correct the address and use the same token.

A token admits one node. If the join is interrupted, repeat the same command.`

func newJoin(e *env) *cobra.Command {
	var c node.Config
	var disks newDisks
	var start bool
	cmd := &cobra.Command{
		Use:   "join TOKEN",
		Short: "Add this machine to a cluster",
		Long:  joinHelp,
		Example: `  dfs join dfs2_… --data /var/lib/dfs --listen 10.0.0.2:7940 --mount /mnt/dfs
  dfs join dfs2_… --data /var/lib/dfs --listen 10.0.0.2:7940 --start`,
		Args: needArgs("a token"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := needFlags(cmd, "data", "listen"); err != nil {
				return err
			}
			if start {
				becomeFlusher()
			}
			if err := disks.check(c, true); err != nil {
				return refused{err}
			}
			found, err := datadir.FindManifest(disks.requests(c))
			if err != nil {
				return refused{err}
			}
			made, err := membership.Rejoin(cmd.Context(), args[0], c, found.Manifest)
			if err != nil {
				return refused{err}
			}
			var others []string
			for _, p := range made.Nodes {
				if p.Node != made.Config.ID {
					others = append(others, fmt.Sprint(p.Node))
				}
			}
			e.say("created node %d of cluster %q, %s, with peers %s, in %s", made.Config.ID, made.Config.Cluster,
				made.Authority.Short(), strings.Join(others, ", "), made.Config.Data)
			if err := disks.add(e, made.Config); err != nil {
				return err
			}
			e.reportMissingDisks(found)
			if start {
				defer e.showTransfers(cmd.Context(), made.Config.Data, true)()
				return e.serve(cmd.Context(), made.Config, "")
			}
			e.say("start it with: %s", systemd.Local.Enable(made.Config.Data))
			return nil
		},
	}
	newNodeFlags(cmd, &c)
	disks.addTo(cmd)
	cmd.Flags().BoolVar(&start, "start", false, "run the node after joining")
	return cmd
}
