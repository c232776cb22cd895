package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/host/mount"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/node/datadir"
	"dfs/internal/node/replicas"
	"dfs/shards"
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
	pauseTimeout    = 5 * time.Second  // for requests in flight to finish and become durable
)

// UpgradeFingerprint returns one line for each mount.Upgrade format that this binary accepts under
// configuration c. A line also lists the settings that must not change in a live upgrade, because a
// failed start would break a mount that is in use.
func UpgradeFingerprint(c Config, host mount.Host) (string, error) {
	c = c.WithDefaults()
	if err := c.Validate(); err != nil {
		return "", config.WithHint(err)
	}
	id, err := datadir.ReadIdentity(c.Data)
	if err == nil {
		err = id.Check(c)
	}
	if err != nil && !errors.Is(err, errs.NotFound) {
		return "", err
	}
	mounted := fmt.Sprintf("mount=%q allow_other=%v suid=%v dev=%v atime=%q cache=%v",
		c.Mount, *c.AllowOther, c.Suid, c.Dev, c.Atime, c.Cache > 0)
	return fmt.Sprintf("estate=%d format=%d cluster=%q id=%d data=%q "+
		"listen=%q metrics=%q fabric=%q rdma_device=%q %s\n",
		host.Format(), dataformat.Current, c.Cluster, c.ID, c.Data,
		c.Listen, c.Metrics, c.Fabric, c.Device, mounted), nil
}

// upgrader brings a serving node to the point where it can export its state.
type upgrader struct {
	reload *mount.Reload // nil if live upgrade is not supported
	engine *shards.Node
	index  *index.Index
	host   *replicas.Host
	disks  *datadir.Disks
	dir    string // the data directory
}

// pause checks that an upgrade is possible and pauses the mount, so that applications block until
// the next incarnation. After an error the mount keeps serving.
func (u *upgrader) pause(ctx context.Context, k *nodeMount) error {
	if u.reload == nil {
		return errs.New(errs.NotSupported, "this node does not support live upgrade")
	}
	err := u.reload.Check(ctx)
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
