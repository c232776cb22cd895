package config

import (
	"cmp"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"dfs/internal/fabric/verbs"
	"dfs/internal/fs/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
)

// Limits and defaults of the configuration.
const (
	MaxNodes        = 128  // nodes per cluster, each with a row in the SST
	MaxShards       = 1024 // data shards
	MaxReplicas     = 16   // data replicas per shard
	DefaultShards   = 128
	DefaultReplicas = 3

	DefaultSkew      = 500 * time.Millisecond
	DefaultCatchUp   = 7 * 24 * time.Hour
	DefaultLockGrace = 30 * time.Second
	DefaultScrub     = 7 * 24 * time.Hour
	DefaultRebuild   = 10 * time.Minute
	DefaultMemory    = Size(384 << 20)
	minMemory        = Size(128 << 20)

	minCache = Duration(time.Millisecond)
	MaxCache = Duration(time.Hour)
)

// The values of Config.Leases.
const (
	WriteBack  = "write-back" // the mount caches directories under leases, and queues bursts of changes
	ReadLeases = "read"       // it queues nothing, so a change that has returned is on every replica
	NoLeases   = "off"        // it takes no lease, so its failure delays no other mount
)

// The values of Config.Atime, as in mount(8).
const (
	Relatime = "relatime" // a read updates atime once after each change, and once a day
	NoAtime  = "noatime"  // reads never update atime
)

// historyModes maps the values of Config.History to those of the mount.
var historyModes = map[string]history.Access{
	"on": history.On, "root": history.RootOnly, "off": history.Off,
}

// The values of Config.Relay.
const (
	RelayAuto = "auto" // relay when that is measured to be faster
	RelayOn   = "on"
	RelayOff  = "off"
)

// The values of Config.Fabric.
const (
	FabricAuto  = string(verbs.Auto)
	FabricVerbs = string(verbs.Required)
	FabricTCP   = string(verbs.Off)
)

// Config is the configuration of one node, as stored in a TOML file. A zero field selects the
// default. Data is required; so are ID and Listen in a cluster.
type Config struct {
	// Cluster is the name of the cluster, the same on all nodes.
	Cluster string `toml:"cluster"`
	// ID identifies this node in the cluster. IDs start at 1.
	ID ids.NodeID `toml:"id"`
	// Listen is the HOST:PORT for peer connections; empty for a standalone node.
	Listen string `toml:"listen,omitempty"`
	// Advertise is the HOST:PORT that peers dial. It defaults to Listen.
	Advertise string `toml:"advertise,omitempty"`
	// Data is the data directory, which holds the log and the index.
	Data string `toml:"data"`
	// Mount is the mount point; empty for a replica without a mount.
	Mount string `toml:"mount,omitempty"`
	// Shards is the number of data shards. It is fixed when the data directory is created.
	Shards int `toml:"shards,omitempty"`
	// Replicas is the number of nodes that store each shard when the cluster is created; the command
	// dfs replicas overrides it later. In a smaller cluster, every node stores every shard.
	Replicas int `toml:"replicas,omitempty"`
	// Zone names the node's failure domain, such as a rack. Replicas are placed in different zones.
	// A node without a zone is a failure domain of its own.
	Zone string `toml:"zone,omitempty"`
	// RebuildAfter is how long a node may be down before other nodes take over its replicas. The
	// value on the leader applies.
	RebuildAfter Duration `toml:"rebuild_after,omitempty"`
	// Cache is how long the kernel caches dentries and attributes. With 0 it caches them only under
	// a lease, so they are never stale.
	Cache Duration `toml:"cache,omitempty"`
	// Leases is WriteBack (the default), ReadLeases or NoLeases. A node allows clients no more than itself.
	Leases string `toml:"leases,omitempty"`
	// Atime is Relatime (the default) or NoAtime.
	Atime string `toml:"atime,omitempty"`
	// History controls access to history through the mount: "on", "root" or "off".
	History string `toml:"history,omitempty"`
	// AllowOther opens the mount to other users. It defaults to true for root.
	AllowOther *bool `toml:"allow_other,omitempty"`
	// Soft is how long calls wait for a quorum before failing with EIO; 0 waits forever.
	Soft Duration `toml:"soft,omitempty"`
	// Suid honours set-user-ID bits on the mount. It requires root.
	Suid bool `toml:"suid,omitempty"`
	// Dev honours device nodes on the mount. It requires root.
	Dev bool `toml:"dev,omitempty"`
	// CatchUp is how long the log keeps operations for replay. A node that was down for longer
	// needs a full state transfer.
	CatchUp Duration `toml:"catch_up,omitempty"`
	// LockGrace is how long this node lets an unresponsive node keep its file locks, even if a
	// program is waiting for them. The other node may only be stalled or cut off. Taking a lock away
	// fences that node's mount, which fails all of its open files.
	LockGrace Duration `toml:"lock_grace,omitempty"`
	// ScrubEvery is the pause between two scheduled scrubs of a replica; see ScrubPeriod.
	ScrubEvery *Duration `toml:"scrub_every,omitempty"`
	// MaxSkew is the largest accepted clock difference between two nodes.
	MaxSkew Duration `toml:"max_clock_skew,omitempty"`
	// Memory is the soft memory limit of the process.
	Memory Size `toml:"memory,omitempty"`
	// LogLevel is "debug", "info" (the default), "warn" or "error".
	LogLevel string `toml:"log_level,omitempty"`
	// Metrics is the HOST:PORT of the plain HTTP Prometheus endpoint; empty disables it.
	Metrics string `toml:"metrics,omitempty"`
	// Insecure allows unencrypted links to other machines.
	Insecure bool `toml:"insecure,omitempty"`
	// Fabric is FabricAuto (the default), FabricVerbs or FabricTCP.
	Fabric string `toml:"fabric,omitempty"`
	// Device names the RDMA adapter; empty selects one automatically.
	Device string `toml:"rdma_device,omitempty"`
	// Relay controls whether peers forward parts of large writes to each other: RelayAuto (the
	// default), RelayOn or RelayOff.
	Relay string `toml:"relay,omitempty"`
	// KeepSlow keeps replicas in the view that are far slower than their peers.
	KeepSlow bool `toml:"keep_slow,omitempty"`
}

// ScrubPeriod returns ScrubEvery or its default. 0 means that the node scrubs only on command.
func (c Config) ScrubPeriod() time.Duration {
	if c.ScrubEvery == nil {
		return DefaultScrub
	}
	return time.Duration(*c.ScrubEvery)
}

// WithDefaults returns c with defaults filled in and paths made absolute.
func (c Config) WithDefaults() Config {
	c.Cluster = cmp.Or(c.Cluster, "dfs")
	c.ID = cmp.Or(c.ID, 1)
	c.Listen, c.Advertise = withPortOf(c.Listen, c.Advertise), withPortOf(c.Advertise, c.Listen)
	c.Leases = cmp.Or(c.Leases, WriteBack)
	c.Atime = cmp.Or(c.Atime, Relatime)
	c.History = cmp.Or(c.History, "on")
	c.Fabric = cmp.Or(c.Fabric, FabricAuto)
	c.Relay = cmp.Or(c.Relay, RelayAuto)
	c.CatchUp = cmp.Or(c.CatchUp, Duration(DefaultCatchUp))
	c.LockGrace = cmp.Or(c.LockGrace, Duration(DefaultLockGrace))
	c.RebuildAfter = cmp.Or(c.RebuildAfter, Duration(DefaultRebuild))
	c.MaxSkew = cmp.Or(c.MaxSkew, Duration(DefaultSkew))
	c.Memory = cmp.Or(c.Memory, DefaultMemory)
	c.LogLevel = cmp.Or(c.LogLevel, "info")
	if c.AllowOther == nil {
		root := os.Geteuid() == 0
		c.AllowOther = &root
	}
	for _, path := range []*string{&c.Data, &c.Mount} {
		if *path != "" {
			if abs, err := filepath.Abs(*path); err == nil {
				*path = abs
			}
		}
	}
	return c
}

// Level returns the log level. The configuration must be valid.
func (c Config) Level() slog.Level {
	var l slog.Level
	l.UnmarshalText([]byte(c.LogLevel))
	return l
}

// HistoryAccess returns History as a mount option. The configuration must be valid.
func (c Config) HistoryAccess() history.Access { return historyModes[c.History] }

// ValidationErrors lists all problems of a configuration, each prefixed with its key or line.
type ValidationErrors []string

// Error lists the problems, one per line.
func (m ValidationErrors) Error() string {
	if len(m) == 1 {
		return "configuration: " + m[0]
	}
	return fmt.Sprintf("configuration has %d errors:\n  %s", len(m), strings.Join(m, "\n  "))
}

// Unwrap returns errs.Invalid.
func (m ValidationErrors) Unwrap() error { return errs.Invalid }

// Validate applies the defaults and returns all problems as ValidationErrors. It accesses neither
// disk nor network (ND1).
func (c Config) Validate() error {
	c = c.WithDefaults()
	var found ValidationErrors
	report := func(format string, args ...any) { found = append(found, fmt.Sprintf(format, args...)) }
	if !validName(c.Cluster) {
		report("cluster: %q is not a name of 1 to 64 letters, digits, dots and dashes", c.Cluster)
	}
	if c.Data == "" {
		report("data: a data directory is needed")
	}
	if c.Data != "" && c.Mount != "" {
		if err := mountpoint.CheckDisjoint(c.Mount, c.Data); err != nil {
			report("mount: %v", err)
		}
	}
	if c.Shards < 0 || c.Shards > MaxShards {
		report("shards: %d is not between 1 and %d", c.Shards, MaxShards)
	}
	if c.Replicas < 0 || c.Replicas > MaxReplicas {
		report("replicas: %d is not between 1 and %d", c.Replicas, MaxReplicas)
	}
	if c.Zone != "" && !validName(c.Zone) {
		report("zone: %q is not a name of 1 to 64 letters, digits, dots and dashes", c.Zone)
	}
	if c.RebuildAfter < Duration(time.Second) {
		report("rebuild_after: %v is less than 1s", time.Duration(c.RebuildAfter))
	}
	if c.Cache != 0 && c.Cache < minCache || c.Cache > MaxCache {
		report("cache: %v is not 0 or between %v and %v",
			time.Duration(c.Cache), time.Duration(minCache), time.Duration(MaxCache))
	}
	if c.Leases != WriteBack && c.Leases != ReadLeases && c.Leases != NoLeases {
		report("leases: %q is none of %q, %q, %q", c.Leases, WriteBack, ReadLeases, NoLeases)
	}
	if c.Atime != Relatime && c.Atime != NoAtime {
		report("atime: %q is neither %q nor %q", c.Atime, Relatime, NoAtime)
	}
	if _, ok := historyModes[c.History]; !ok {
		report(`history: %q is none of "on", "root", "off"`, c.History)
	}
	if c.Fabric != FabricAuto && c.Fabric != FabricVerbs && c.Fabric != FabricTCP {
		report("fabric: %q is none of %q, %q, %q", c.Fabric, FabricAuto, FabricVerbs, FabricTCP)
	}
	if c.Relay != RelayAuto && c.Relay != RelayOn && c.Relay != RelayOff {
		report("relay: %q is none of %q, %q, %q", c.Relay, RelayAuto, RelayOn, RelayOff)
	}
	if c.Soft < 0 || c.Soft > 0 && c.Soft < Duration(time.Second) {
		report("soft: %v is not 0 (wait forever) or at least 1s", time.Duration(c.Soft))
	}
	if every := c.ScrubPeriod(); every != 0 && every < time.Second {
		report("scrub_every: %v is less than 1s; 0 turns the schedule off", every)
	}
	if c.CatchUp < Duration(time.Second) {
		report("catch_up: %v is less than 1s", time.Duration(c.CatchUp))
	}
	if c.LockGrace < Duration(5*time.Second) {
		report("lock_grace: %v is less than 5s", time.Duration(c.LockGrace))
	}
	if c.MaxSkew < Duration(time.Millisecond) || c.MaxSkew > Duration(time.Minute) {
		report("max_clock_skew: %v is not between 1ms and 1m", time.Duration(c.MaxSkew))
	}
	if c.Memory < minMemory {
		report("memory: %v is less than %v", c.Memory, minMemory)
	}
	if (c.Suid || c.Dev) && os.Geteuid() != 0 {
		report("suid, dev: only root may honour set-user-id bits and device nodes")
	}
	var l slog.Level
	if l.UnmarshalText([]byte(c.LogLevel)) != nil {
		report("log_level: %q is none of debug, info, warn, error", c.LogLevel)
	}
	if c.Metrics != "" {
		if err := checkAddress(c.Metrics, true); err != nil {
			report("metrics: %v", err)
		}
	}
	found = append(found, c.validateAddresses()...)
	if len(found) > 0 {
		return found
	}
	return nil
}

// validateAddresses checks Listen and Advertise.
func (c Config) validateAddresses() (found ValidationErrors) {
	report := func(format string, args ...any) { found = append(found, fmt.Sprintf(format, args...)) }
	if c.Listen != "" {
		if err := checkAddress(c.Listen, true); err != nil {
			report("listen: %v", err)
		}
	}
	if c.Advertise != "" {
		if c.Listen == "" {
			report("advertise: the node also needs an address to listen on")
		} else if err := CheckDialable(c.Advertise); err != nil {
			report("advertise: %v", err)
		}
	}
	return found
}

// ParseID parses a node ID: a positive decimal number without leading zeros.
func ParseID(name string) (ids.NodeID, error) {
	n, err := strconv.ParseUint(name, 10, 32)
	if err != nil || n == 0 || strconv.FormatUint(n, 10) != name {
		return 0, errs.New(errs.Invalid, "%q is not a node ID", name)
	}
	return ids.NodeID(n), nil
}

// validName reports whether s is a valid cluster or zone name. Such names never need quoting.
func validName(s string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_"
	return s != "" && len(s) <= 64 && strings.Trim(s, allowed) == ""
}

// WithHint points the operator to the configuration reference.
func WithHint(err error) error {
	return hint.Add(err, "dfs node --help   (shows a complete configuration)")
}
