package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/host/mount"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/node/datadir"
	"dfs/internal/node/replicas"
	"dfs/internal/node/upgrade"
	"dfs/internal/rpc"
	"dfs/shards"
	"dfs/views"
)

// A live upgrade (dfs node reload) replaces the binary while applications keep using the mount
// (ND8). Instead of unmounting, the incarnation ends by exporting a mount.Upgrade. The next one
// starts from it in the same process: after execve(2), or in the old binary if that fails.
//
// In between, the node is out of the view, as after any stop. Its port stays open, so its peers see
// that the process is alive and preserve its locks (AwaitProcessExit); unlinked files have a longer
// grace period anyway. If the node returns too late, its locks may have been revoked like those of
// a partitioned node (fencedError).

// upgradeError ends an incarnation and carries its exported state to Run.
type upgradeError struct{ state *mount.Upgrade }

func (*upgradeError) Error() string { return "live upgrade requested" }

// errUpgrading is returned by serve once the mount is paused for a live upgrade.
var errUpgrading = errors.New("mount paused for a live upgrade")

const (
	preflushTimeout = 20 * time.Second // for the sync before the pause
	finalizeTimeout = 30 * time.Second // for the wait of dfs upgrade finalize; the finalization itself goes on
	pauseTimeout    = 5 * time.Second  // for requests in flight to finish and become durable
)

// UpgradeFingerprint returns the fingerprint of this binary under configuration c. It fails if the binary
// could not start with c, and the result then has only the Build.
func UpgradeFingerprint(c Config, host mount.Host) (mount.Fingerprint, error) {
	f := mount.Fingerprint{Build: dataformat.Self()}
	c = c.WithDefaults()
	if err := c.Validate(); err != nil {
		return f, config.WithHint(err)
	}
	id, err := datadir.ReadIdentity(c.Data)
	if err == nil {
		err = id.Check(c)
	}
	if err != nil && !errors.Is(err, errs.NotFound) {
		return f, err
	}
	f.Format = id.Format
	f.Handovers = host.Handovers()
	f.Settings = map[string]string{}
	for name, value := range map[string]any{
		"cluster": c.Cluster, "id": uint32(c.ID), "data": c.Data,
		"listen": c.Listen, "metrics": c.Metrics, "fabric": c.Fabric, "rdma_device": c.Device,
		"mount": c.Mount, "allow_other": *c.AllowOther, "suid": c.Suid, "dev": c.Dev, "atime": c.Atime, "cache": c.Cache > 0,
	} {
		f.Settings[name] = fmt.Sprint(value)
	}
	return f, nil
}

// openFinalizer creates the component that follows dfs upgrade finalize.
func (n *instance) openFinalizer() {
	n.api.finalizer = upgrade.New(upgrade.Config{
		Self: views.Member{Node: n.cfg.ID, Incarnation: n.data.Incarnation}, Build: dataformat.Self(),
		Identity: n.data, Registry: n.registry, Logger: n.log,
		Serving: n.engine.Serving, Cluster: n.upgradeCluster,
		Installed: n.opts.Reload.Examine, Activate: n.router.UseFormat,
	})
}

// upgradeCluster implements upgrade.Config.Cluster.
func (n *instance) upgradeCluster() upgrade.Cluster {
	c := upgrade.Cluster{Clients: n.clients.server.Versions()}
	var view views.View
	if members := n.viewed.Load(); members != nil {
		view.Members = *members
	}
	for _, node := range n.members.NodeIDs() {
		m := views.Member{Node: node}
		if rank := slices.IndexFunc(view.Members, func(m views.Member) bool { return m.Node == node }); rank >= 0 {
			m = view.Members[rank]
		}
		c.Nodes = append(c.Nodes, m)
	}
	return c
}

// addUpgradeCommands adds the handlers of dfs upgrade.
func (c *controlAPI) addUpgradeCommands(mux rpc.Mux) {
	control.DescribeUpgrade.Handle(mux, func(ctx context.Context, _ rpc.None) (*control.Upgrade, error) {
		if u := c.finalizer.Status(ctx); u != nil {
			return u, nil
		}
		return nil, hint.Add(errs.New(errs.Unavailable, "the node is starting: %s", c.members.WaitReason()),
			"dfs version shows what this machine has; for the cluster, ask another node")
	})
	control.FinalizeUpgrade.Handle(mux, func(ctx context.Context, _ rpc.None) (control.FormatChange, error) {
		ctx, cancel := context.WithTimeout(ctx, finalizeTimeout)
		defer cancel()
		c.awaitViewChange(ctx)
		change, err := c.finalizer.Finalize(ctx)
		if errs.KindOf(err) == errs.Interrupted {
			err = c.members.WrapTimeout(ctx, err)
		}
		return change, err
	})
}

// upgrader brings a serving node to the point where it can export its state.
type upgrader struct {
	reload *mount.Reload // nil if live upgrade is not supported
	engine *shards.Node
	index  *index.Index
	host   *replicas.Host
	disks  *datadir.Disks
	dir    string // the data directory

	handover int // the result of the last mount.Reload.Check
}

// pause checks that an upgrade is possible and pauses the mount, so that applications block until
// the next incarnation. After an error the mount keeps serving.
func (u *upgrader) pause(ctx context.Context, k *nodeMount) error {
	if u.reload == nil {
		return errs.New(errs.NotSupported, "this node does not support live upgrade")
	}
	var err error
	u.handover, err = u.reload.Check(ctx)
	if err == nil {
		err = u.preflush(ctx)
	}
	if err == nil {
		ctx, cancel := context.WithTimeout(ctx, pauseTimeout)
		defer cancel()
		err = k.pause(ctx)
	}
	if err != nil && hint.Of(err) == "" {
		err = hint.Add(err,
			"the node keeps running; try again when dfs status says ok, and only if that fails restart it")
	}
	return err
}

// preflush syncs the log and flushes the index, to shorten the pause. It checks for disk space
// first, because a failed flush would stop the node.
func (u *upgrader) preflush(ctx context.Context) error {
	if err := datadir.NeedFree(u.dir, datadir.IndexHeadroom); err != nil {
		return hint.Add(err, "the node keeps running. Free some space first; see: df -h")
	}
	if err := checkDisksAnswer(u.disks); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, preflushTimeout)
	defer cancel()
	if err := u.engine.Sync(ctx); err != nil {
		return errs.Wrap(errs.Unavailable, err, "a live upgrade needs a quorum")
	}
	return errors.Join(u.index.Flush(), u.host.Flush())
}
