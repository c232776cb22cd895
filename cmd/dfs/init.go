package main

import (
	"dfs/internal/linux/systemd"
	"dfs/internal/node"
	"dfs/internal/node/membership"

	"github.com/spf13/cobra"
)

const initHelp = `Create a cluster, its certificate authority and its first node.

This starts nothing. Run the node with dfs node --data DIR, and add nodes with dfs token create and
dfs join. The settings are written to DIR/node.toml; dfs node --help lists them all.

If DIR holds a filesystem that dfs up has made, stop that first. The cluster then continues it, with
all files and their history.

Nodes communicate over mutual TLS 1.3. With --insecure only joining is encrypted, and any host on
the network can read and change all data.`

func newInit(e *env) *cobra.Command {
	var c node.Config
	var disks newDisks
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Create a cluster and its first node",
		Long:  initHelp,
		Example: `  dfs init --data /var/lib/dfs --listen 10.0.0.1:7940 --mount /mnt/dfs
  dfs init --data /var/lib/dfs --listen 10.0.0.1:7940 --disk /srv/disk1 --disk /srv/disk2
  dfs init --data /var/lib/dfs --listen 0.0.0.0:7940 --advertise 10.0.0.1:7940 --cluster photos`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := needFlags(cmd, "data", "listen"); err != nil {
				return err
			}
			if err := disks.check(c, false); err != nil {
				return refused{err}
			}
			made, err := membership.Init(c)
			if err != nil {
				return refused{err}
			}
			e.say("created cluster %q, %s, with node 1 in %s", made.Config.Cluster, made.Authority.Short(),
				made.Config.Data)
			if made.KeptFiles {
				e.say("it has the files and the history of the standalone filesystem that was there")
			}
			if err := disks.add(e, made.Config); err != nil {
				return err
			}
			e.say("start it with: %s", systemd.Local.Enable(made.Config.Data))
			return nil
		},
	}
	newNodeFlags(cmd, &c)
	disks.addTo(cmd)
	cmd.Flags().StringVar(&c.Cluster, "cluster", "", "name of the cluster (default dfs)")
	cmd.Flags().IntVar(&c.Shards, "shards", 0, "number of data shards; cannot be changed (default 128)")
	cmd.Flags().IntVar(&c.Replicas, "replicas", 0, "replicas per data shard; see dfs replicas (default 3)")
	cmd.Flags().BoolVar(&c.Insecure, "insecure", false, "do not encrypt the links between the nodes")
	return cmd
}

const advertiseUsage = "`host:port` that the other nodes dial (default: the address of --listen)"

const zoneUsage = "failure domain of the node, such as its rack (default: none)"

// newNodeFlags registers the flags that init and join share.
func newNodeFlags(cmd *cobra.Command, c *node.Config) {
	cmd.Flags().StringVar(&c.Data, "data", "", "data directory of the new node")
	cmd.Flags().StringVar(&c.Listen, "listen", "", "`host:port` to listen on for the other nodes")
	cmd.Flags().StringVar(&c.Advertise, "advertise", "", advertiseUsage)
	cmd.Flags().StringVar(&c.Mount, "mount", "", "mount point (default: none)")
	cmd.Flags().StringVar(&c.Zone, "zone", "", zoneUsage)
}

// needFlags returns a usage error unless all named flags were given.
func needFlags(cmd *cobra.Command, names ...string) error {
	for _, name := range names {
		if !cmd.Flags().Changed(name) {
			return usageError("for example: "+firstExample(cmd), "%s needs --%s", cmd.CommandPath(), name)
		}
	}
	return nil
}
