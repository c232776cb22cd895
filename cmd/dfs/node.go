package main

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"dfs/internal/backup/store"
	"dfs/internal/host/mount"
	"dfs/internal/host/mount/fusemount"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/linux/systemd"
	"dfs/internal/linux/watchdog"
	"dfs/internal/node"
	"dfs/internal/node/datadir"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

const nodeHelp = `Run one node of a cluster in the foreground, until SIGINT, SIGTERM or SIGHUP.

Create the node first, with dfs init or dfs join. Its data directory contains its configuration, so
--data is enough. --config names another file, and flags override the file. All settings:

  cluster = "photos"           # the same on all nodes
  id = 1                       # node ID, never reused
  listen = "0.0.0.0:7940"      # address for connections from other nodes
  advertise = "10.0.0.1:7940"  # address that other nodes dial, if it differs from listen
  data = "/var/lib/dfs"        # directory of the log and the index
  mount = "/mnt/dfs"           # omit for a replica without a mount
  shards = 128                 # data shards; fixed at creation
  replicas = 3                 # replicas per data shard at creation; later see dfs replicas
  zone = "rack-1"              # failure domain; replicas go to different zones
  scrub_every = "168h"         # pause between two scrubs of a replica; "0s" for none
  rebuild_after = "10m"        # how long a node may be down before others take over its replicas
  cache = "0s"                 # kernel cache timeout; above 0, remote changes appear slightly late
  leases = "write-back"        # "read": queue no changes; "off": also cache no directory
  atime = "relatime"           # "noatime": reads do not update access times
  history = "on"               # access to @t=, @history and @snapshots: "on", "root" or "off"
  allow_other = true           # other users may use the mount; the default for root
  soft = "30s"                 # fail with EIO after this long without a quorum; omit to wait
  suid = false                 # honour set-user-ID bits; needs root
  dev = false                  # honour device nodes; needs root
  catch_up = "168h"            # log kept for absent nodes; after that they need a state transfer
  lock_grace = "30s"           # how long an unresponsive node keeps its file locks
  max_clock_skew = "500ms"     # nodes whose clocks differ by more refuse each other
  memory = "384MiB"            # soft memory limit
  log_level = "info"           # debug, info, warn, error
  metrics = "127.0.0.1:9740"   # Prometheus endpoint, unencrypted; omit to disable
  insecure = true              # do not encrypt links to other machines
  fabric = "auto"              # RDMA where possible; "verbs": RDMA only; "tcp": TCP only
  rdma_device = "mlx5_0"       # RDMA adapter; omit to choose automatically
  keep_slow = false            # true only names slow nodes, and does not demote them
  relay = "auto"               # receivers relay large writes when that is faster; or "on", "off"`

func newNode(e *env) *cobra.Command {
	var file string
	var flags nodeFlags
	cmd := &cobra.Command{
		Use:   "node",
		Short: "Run one node of a cluster",
		Long:  nodeHelp,
		Example: `  dfs node --data /var/lib/dfs
  dfs node --config /etc/dfs.toml`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			becomeFlusher()
			defer func() { e.notifyFailure(err) }()
			if file == "" && !cmd.Flags().Changed("data") {
				return usageError("for example: "+firstExample(cmd), "dfs node needs --data DIRECTORY or --config FILE")
			}
			data := flags.config.Data
			_, err = os.Stat(filepath.Join(data, datadir.ConfigName))
			if file == "" && errors.Is(err, fs.ErrNotExist) && !datadir.IsDataDir(data) {
				next := "create one with dfs init or dfs join"
				if os.Getenv("DFS_DATA") == data { // as in dfs.service
					next = "mount its disk, set DFS_DATA in /etc/default/dfs, or create a node with dfs init or dfs join"
				}
				return usageError(next, "there is no node in data directory %s", data)
			}
			c, err := datadir.LoadConfig(file, data, func(c *node.Config) { flags.apply(cmd.Flags(), c) })
			if err != nil {
				return usage{err}
			}
			if c.Validate() == nil && !datadir.IsDataDir(c.Data) {
				// The configuration has outlived the data. An empty filesystem must not take its place.
				return usageError("mount its disk, or create a node there with dfs init or dfs join",
					"there is no node in data directory %s", c.Data)
			}
			return e.serve(cmd.Context(), c, "")
		},
	}
	cmd.Flags().StringVar(&file, "config", "", "configuration `file` (TOML; "+
		"default: node.toml in the data directory, if there is one)")
	flags.register(cmd.Flags())
	e.registerFingerprintFlag(cmd.Flags())
	cmd.AddCommand(newNodeReload(e), newNodeLeave(e), newNodeRemove(e), newNodeReplace(e), newNodeMove(e),
		newNodeRecover(e), newNodeTruncate(e))
	return cmd
}

// nodeFlags are the settings that can be given as flags.
type nodeFlags struct {
	config node.Config
}

func (f *nodeFlags) register(set *pflag.FlagSet) {
	set.StringVar(&f.config.Listen, "listen", "", "`host:port` for the other nodes")
	set.StringVar(&f.config.Advertise, "advertise", "", advertiseUsage)
	set.StringVar(&f.config.Data, "data", "", "data directory")
	set.StringVar(&f.config.Mount, "mount", "", "mount point")
	set.StringVar(&f.config.Zone, "zone", "", zoneUsage)
	set.DurationVar((*time.Duration)(&f.config.Cache), "cache", 0, "kernel cache timeout for names and attributes")
	set.BoolVar(&f.config.Insecure, "insecure", false, "do not encrypt links to other machines")
	set.StringVar(&f.config.LogLevel, "log-level", "", "debug, info, warn or error")
	set.StringVar(&f.config.Metrics, "metrics", "", "`host:port` of the Prometheus endpoint")
}

// apply overrides c with the flags that were given.
func (f *nodeFlags) apply(set *pflag.FlagSet, c *node.Config) {
	for name, field := range map[string]struct{ from, to *string }{
		"listen": {&f.config.Listen, &c.Listen},
		"data":   {&f.config.Data, &c.Data}, "mount": {&f.config.Mount, &c.Mount},
		"log-level": {&f.config.LogLevel, &c.LogLevel},
		"metrics":   {&f.config.Metrics, &c.Metrics}, "advertise": {&f.config.Advertise, &c.Advertise},
		"zone": {&f.config.Zone, &c.Zone},
	} {
		if set.Changed(name) {
			*field.to = *field.from
		}
	}
	if set.Changed("cache") {
		c.Cache = f.config.Cache
	}
	if set.Changed("insecure") {
		c.Insecure = f.config.Insecure
	}
}

// serve runs a node until ctx is cancelled, which is a normal exit.
func (e *env) serve(ctx context.Context, c node.Config, howToStop string) error {
	host := &fusemount.Host{Watchdog: true}
	fingerprint := func() (mount.Fingerprint, error) { return node.UpgradeFingerprint(c, host) }
	if e.printFingerprint {
		f, err := fingerprint()
		e.print("%s", f.Encode())
		return err
	}
	outliveTerminal()
	watchdog.ReleaseGuard()
	state, err := inheritedState()
	if err != nil {
		return err
	}
	ready := false
	options := node.Options{
		MountHost: host, Upgrade: state,
		Program: dataformat.Self().Version(), Watchdog: true, OpenTarget: store.OpenIsolated,
		Reload: e.reload(ctx, fingerprint,
			systemd.Local.Choose(c.Data, "run systemctl restart dfs", "restart the node")),
		Logger: func(level slog.Level) *slog.Logger {
			return slog.New(slog.NewTextHandler(e.stderr, &slog.HandlerOptions{Level: level}))
		},
		MountProblem: func(problem string) { e.notify("STATUS=" + problem) },
		Ready: func(c node.Config) {
			ready = true
			switch {
			case c.Mount == "":
				e.say("node %d serves, data in %s", c.ID, c.Data)
			case howToStop != "":
				e.say("%s is mounted, data in %s; %s", c.Mount, c.Data, howToStop)
			default:
				e.say("node %d serves %s, data in %s", c.ID, c.Mount, c.Data)
			}
			e.notify("READY=1")
		},
	}
	err = node.Run(ctx, c, options)
	if err != nil && !ready && !errors.Is(err, errs.Interrupted) {
		return refused{err}
	}
	return err
}
