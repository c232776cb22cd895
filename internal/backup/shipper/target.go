package shipper

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A node checks this often that it could take over the backup, and sooner while it cannot.
const accessPeriod, blockedPeriod = 10 * time.Minute, 5 * time.Second

// errOtherCluster is in the error for a target to which another cluster writes.
var errOtherCluster = errs.New(errs.Exists, "two clusters cannot share a target")

// claimTarget reserves a target for this cluster, unless it is already.
func (s *Shipper) claimTarget(ctx context.Context, settings control.BackupSettings) error {
	target, err := s.open(settings)
	if err == nil {
		err = store.Prepare(target.Location())
	}
	if err != nil {
		return err
	}
	if err := s.checkTarget(ctx, settings); err == nil {
		s.repairDescriptor(ctx, target)
		return nil
	} else if errs.KindOf(err) != errs.NotFound {
		return err
	}
	dirs, err := target.Dirs(ctx)
	if err != nil {
		return err
	}
	for _, dir := range dirs {
		if _, isChain := format.ParseChain(dir); isChain { // this cluster would delete it when it expires
			return hint.Add(errs.New(errs.Exists, "%s has a backup, but %s is missing", settings.Target,
				target.Location().URL(format.DescriptorName)), "choose a target that is empty")
		}
	}
	for _, name := range format.Copies(format.DescriptorName) {
		err := target.Create(ctx, name, s.cfg.Cluster().Encode(), nil)
		if errs.KindOf(err) == errs.Exists { // another cluster may have been faster
			err = s.checkTarget(ctx, settings)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// repairDescriptor replaces a copy of the descriptor that is missing or damaged, in a target of this cluster. If
// it cannot, the other copy serves, and dfs backup verify reports this one.
func (s *Shipper) repairDescriptor(ctx context.Context, target store.Store) {
	want := s.cfg.Cluster().Encode()
	for _, name := range format.Copies(format.DescriptorName) {
		object, err := target.Read(ctx, store.Object{Name: name})
		if err == nil && !bytes.Equal(object, want) {
			_ = target.Delete(ctx, name)
		}
		if !bytes.Equal(object, want) {
			_ = target.Create(ctx, name, want, nil)
		}
	}
}

// checkMounted is checkTarget for a directory. If its share is not mounted, a node would otherwise write to its own
// disk, and take that for an upload.
func (s *Shipper) checkMounted(ctx context.Context, settings control.BackupSettings) error {
	if !(store.Location{Target: settings.Target}).IsDir() {
		return nil
	}
	return s.checkTarget(ctx, settings)
}

// readDescriptor returns the first intact copy of a target's descriptor, and its name. It fails with
// errs.NotFound if there is no copy.
func readDescriptor(ctx context.Context, target store.Store) (d format.Descriptor, url string, _ error) {
	listed, err := target.List(ctx, format.DescriptorName) // which finds it behind a delete marker too
	if err != nil {
		return d, "", err
	}
	failure := errs.New(errs.NotFound, "%s is missing", target.Location().URL(format.DescriptorName))
	for _, o := range listed {
		if !slices.Contains(format.Copies(format.DescriptorName), o.Name) {
			continue
		}
		object, err := target.Read(ctx, o)
		if err != nil {
			return d, "", err
		}
		url = target.Location().URL(o.Name)
		if d, err = format.DecodeDescriptor(object); err == nil {
			return d, url, nil
		}
		failure = hint.Add(errs.Wrap(errs.KindOf(err), err, "cannot use %s", url), "choose a target that is empty")
	}
	return d, "", failure
}

// checkTarget fails unless this node can read the target, and that belongs to this cluster.
func (s *Shipper) checkTarget(ctx context.Context, settings control.BackupSettings) error {
	target, err := s.open(settings)
	if err != nil {
		return err
	}
	owner, url, err := readDescriptor(ctx, target)
	if err != nil {
		return err
	}
	if owner != s.cfg.Cluster() {
		err := errs.Wrap(errs.Exists, errOtherCluster, "%s belongs to the cluster %q that was created at %v",
			url, owner.Cluster, owner.Created)
		return hint.Add(err, "choose another prefix or directory, also for a cluster that was restored from this one")
	}
	return nil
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
			if period = accessPeriod; recorded != "" || !known {
				period = blockedPeriod
			}
			if state.Created != backup || time.Since(checked) >= period {
				s.reportAccess(ctx, state)
				checked, backup = time.Now(), state.Created
			}
		}
		s.wait(ctx, v, period)
	}
}

func (s *Shipper) reportAccess(ctx context.Context, state *State) {
	problem := ""
	if err := s.checkTarget(ctx, state.BackupSettings); err != nil {
		problem = err.Error()
	}
	if recorded, known := state.Access[s.cfg.Self]; known && recorded == problem || ctx.Err() != nil {
		return
	}
	err := s.update(ctx, state.Created, func(state *State) error {
		nodes, _ := s.cfg.Nodes()
		access := map[ids.NodeID]string{s.cfg.Self: problem}
		for _, node := range nodes { // which drops the nodes that have left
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
