package shipper

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A node checks every accessPeriod that it can use the target, and every blockedPeriod while it
// cannot. The status thus shows expired credentials before a failover makes that node upload.
const accessPeriod, blockedPeriod = 10 * time.Minute, 5 * time.Second

const emptyHint = "choose a target that is empty"

// errOtherCluster is in the error for a target to which another cluster writes.
var errOtherCluster = errs.New(errs.Exists, "two clusters cannot share a target")

// claimTarget reserves a target for this cluster, unless the cluster has already done so, and
// returns the target's descriptor.
func (s *Shipper) claimTarget(ctx context.Context, settings control.BackupSettings) (d format.Descriptor, _ error) {
	target, err := s.open(settings)
	if err == nil {
		err = target.Prepare(ctx)
	}
	if err != nil {
		return d, err
	}
	if d, err = s.readOwnDescriptor(ctx, target); errs.KindOf(err) == errs.NotFound {
		d, err = s.createDescriptor(ctx, target)
	}
	switch store.Judge(err) {
	case store.OK:
		return d, repairDescriptor(ctx, target, d)
	case store.Damaged:
		return d, hint.Add(err, emptyHint)
	case store.Archived:
		return d, hint.Add(err, "thaw that object, which says whose target this is, or %s", emptyHint)
	}
	return d, err
}

// createDescriptor stores the first copy of a new descriptor.
func (s *Shipper) createDescriptor(ctx context.Context, target store.Store) (d format.Descriptor, _ error) {
	chains, err := archive.ListChains(ctx, target, 0)
	if err != nil {
		return d, err
	}
	// A chain may be another cluster's backup. This cluster would take it for an old chain of its
	// own, and delete it on expiry.
	if len(chains) > 0 {
		l := target.Location()
		err := errs.New(errs.Exists, "%s has a backup, but %s is missing", l.Target, l.URL(format.DescriptorName))
		return d, hint.Add(err, emptyHint)
	}
	d = s.cfg.Cluster()
	d.ID = rand.Text()
	if err = target.Create(ctx, format.DescriptorName, d.Encode(), nil); err != nil && errs.KindOf(err) != errs.Exists {
		return d, err
	}
	// Another cluster may have been faster. In a store without conditional writes, the slower cluster
	// wins instead, and the faster one learns of that from checkTarget before its next round.
	return s.readOwnDescriptor(ctx, target)
}

// repairDescriptor replaces the copies of a descriptor that are missing or damaged, as far as object lock allows.
// It leaves a copy for which the store gives no answer, and fails if that holds for both.
func repairDescriptor(ctx context.Context, target store.Store, d format.Descriptor) error {
	want := d.Encode()
	var unanswered error
	for _, name := range format.Copies(format.DescriptorName) {
		o, err := store.Find(ctx, target, name) // its size tells the object from the page of a proxy
		var object []byte
		if err == nil {
			object, err = target.Read(ctx, o)
		}
		switch meaning := store.Judge(err); {
		case meaning == store.OK && bytes.Equal(object, want), meaning == store.Archived:
			continue
		case meaning == store.OK && name == format.DescriptorName && isDescriptor(object):
			return errs.Wrap(errs.Exists, errOtherCluster, "%s has just been replaced", target.Location().URL(name))
		case meaning == store.OK || meaning == store.Damaged || meaning == store.Unreadable:
			// If the damaged copy cannot be deleted, the other copy serves, and dfs backup verify
			// reports the damage.
			_ = target.Delete(ctx, name)
		case meaning != store.Gone && unanswered == nil:
			unanswered = err
			continue
		case meaning != store.Gone:
			return err
		}
		if err := target.Create(ctx, name, want, nil); err != nil && errs.KindOf(err) != errs.Exists {
			return err
		}
	}
	return nil
}

func isDescriptor(object []byte) bool {
	_, err := format.DecodeDescriptor(object)
	return err == nil
}

// repairTarget rewrites the descriptor of a backup, provided that the target is certainly the right
// one: it has an intact copy of the descriptor, or has the current chain, or is a bucket without
// chains.
//
// An empty directory does not qualify. It may be the mount point of a share that is not mounted,
// and with a descriptor there, the backup would go to the node's local disk.
func (s *Shipper) repairTarget(ctx context.Context, state *State) error {
	target, err := s.open(state.BackupSettings)
	if err != nil {
		return err
	}
	if err = s.checkTarget(ctx, state); lacksDescriptor(err) {
		chains, listErr := archive.ListChains(ctx, target, state.Chains[0].ID)
		isEmptyBucket := listErr == nil && len(chains) == 0 && !target.Location().IsDir()
		if isEmptyBucket || slices.Contains(chains, state.Chains[0].ID) {
			err = nil
		}
	}
	if err != nil {
		return err
	}
	return repairDescriptor(ctx, target, state.Descriptor)
}

// lacksDescriptor reports whether checkTarget has found no intact copy of the descriptor.
func lacksDescriptor(err error) bool {
	return errs.KindOf(err) == errs.NotFound || errs.KindOf(err) == errs.Corrupt
}

// readDescriptor returns the first intact copy of a target's descriptor, and its name. It fails with
// errs.NotFound if there is no copy, and with errs.Corrupt only if no copy may be intact.
func readDescriptor(ctx context.Context, target store.Store) (d format.Descriptor, url string, _ error) {
	var doubt, damage error
	for _, name := range format.Copies(format.DescriptorName) {
		o, err := store.Find(ctx, target, name)
		if store.Judge(err) == store.Gone {
			continue
		}
		url = target.Location().URL(name)
		var object []byte
		if err == nil {
			object, err = target.Read(ctx, o)
		}
		if err == nil {
			d, err = format.DecodeDescriptor(object)
			if err == nil {
				return d, url, nil
			}
			err = errs.Wrap(errs.KindOf(err), err, "cannot use %s", url)
		}
		if meaning := store.Judge(err); meaning == store.Damaged || meaning == store.Gone {
			damage = err
		} else {
			doubt = cmp.Or(doubt, err)
		}
	}
	missing := errs.New(errs.NotFound, "%s is missing", target.Location().URL(format.DescriptorName))
	return d, "", cmp.Or(doubt, damage, missing)
}

// readOwnDescriptor is readDescriptor, and fails with errOtherCluster unless the target belongs to this cluster.
func (s *Shipper) readOwnDescriptor(ctx context.Context, target store.Store) (format.Descriptor, error) {
	d, url, err := readDescriptor(ctx, target)
	if own := s.cfg.Cluster(); err == nil && (d.Cluster != own.Cluster || d.Created != own.Created) {
		err = errs.Wrap(errs.Exists, errOtherCluster, "%s belongs to the cluster %q that was created at %v",
			url, d.Cluster, d.Created)
		err = hint.Add(err, "choose another prefix or directory, also for a cluster that was restored from this one")
	}
	return d, err
}

// checkTarget fails unless this node can read the target, and the target has the very descriptor
// with which the backup began; see format.Descriptor.ID.
//
// An archived descriptor passes. The name of a bucket always leads to the same bucket, and no other
// cluster can claim a target whose descriptor it cannot read.
func (s *Shipper) checkTarget(ctx context.Context, state *State) error {
	target, err := s.open(state.BackupSettings)
	if err != nil {
		return err
	}
	d, err := s.readOwnDescriptor(ctx, target)
	if store.Judge(err) == store.Archived {
		return nil
	}
	if err == nil && d != state.Descriptor {
		return errs.Wrap(errs.Invalid, store.ErrNoMarker, "%s", state.Target)
	}
	return err
}

// watchAccess keeps State.Access current for this node, until ctx ends.
func (s *Shipper) watchAccess(ctx context.Context) {
	var checked time.Time
	var backup hlc.Timestamp // State.Created at that check
	for ctx.Err() == nil {
		v := s.view()
		var period time.Duration
		if state := v.state; state != nil {
			recorded, known := state.Access[s.cfg.Self]
			period = accessPeriod
			if recorded != "" || !known {
				period = blockedPeriod
			}
			if state.Created != backup || time.Since(checked) >= period {
				s.reportAccess(ctx, state)
				checked = time.Now()
				backup = state.Created
			}
		}
		s.wait(ctx, v, period)
	}
}

func (s *Shipper) reportAccess(ctx context.Context, state *State) {
	problem := ""
	if err := s.checkTarget(ctx, state); err != nil {
		problem = err.Error()
	}
	if recorded, known := state.Access[s.cfg.Self]; known && recorded == problem || ctx.Err() != nil {
		return
	}
	err := s.update(ctx, state.Created, func(state *State) error {
		nodes, _ := s.cfg.Nodes()
		access := map[ids.NodeID]string{s.cfg.Self: problem}
		for _, node := range nodes { // copy only the entries of nodes that are still in the cluster
			if other, ok := state.Access[node]; ok && node != s.cfg.Self {
				access[node] = other
			}
		}
		state.Access = access
		return nil
	})
	if err != nil && ctx.Err() == nil && !errors.Is(err, errSuperseded) {
		s.cfg.Logger.Warn("failed to record whether this node can use the target of the backup", "err", err)
	}
}
