package replicas

import (
	"context"
	"fmt"
	"time"

	"dfs/shards/arbiter"
	"dfs/shards/registry"
)

// A busy group renews the landmark in its record every landmarkPeriod. Each renewal makes all nodes load the
// registry, so the groups of a large cluster take turns, with landmarkSpacing for each.
const (
	landmarkPeriod  = 2 * time.Second
	landmarkSpacing = 250 * time.Millisecond
)

// registerLandmark enters the landmark of the running replica into the record of its group, if that is due and
// this node is the first member.
//
// The registry then knows how far the group has come. That matters if the machines of one group are rolled
// back, and another machine brings the registry up to date again (AR9). It also gives the root group a history
// that is no older than those of the others, so one landmark tells a node or a program of any rollback.
func (k *supervisor) registerLandmark(ctx context.Context, in arbiter.Input) {
	r := k.replica
	if r == nil || r.hidden || !r.IsLeader() || !in.Known || in.Now < k.landmarkAt {
		return
	}
	latest := r.Engine.Landmark()
	if latest.Version <= in.Record.Landmark.Version {
		return
	}
	k.landmarkAt = in.Now + max(landmarkPeriod, time.Duration(k.registered.groups)*landmarkSpacing)
	r.tasks.Go(func() { // the supervisor must stay ready for a view change
		limited, cancel := k.scheduler.WithTimeout(ctx, registryTimeout)
		defer cancel()
		err := registry.Update(limited, k.host.cfg.Registry, arbiter.Key(k.id),
			func(record *arbiter.Record) (*arbiter.Record, error) {
				if record != nil && record.Epoch == in.Epoch && record.View == in.Standing.View.ID {
					record.Landmark = latest
				}
				return record, nil
			})
		if err != nil {
			k.log.Debug("failed to register a landmark; the next attempt follows", "err", err)
		}
	})
}

// lacksLandmark returns arbiter.Input.LacksLandmark for the running replica. The member of a confirmed view has
// been checked, or has the same log as one that has.
func (k *supervisor) lacksLandmark(in arbiter.Input) bool {
	r := k.replica
	wanted := in.Record.Landmark
	if !in.Standing.Intact || in.Standing.Phase == arbiter.Confirmed || !in.IsMember(k.core.Self) || wanted == r.has {
		return false
	}
	if k.host.cfg.Alone() { // its registry is no second opinion, and datadir.Disks covers its disks
		return false
	}
	if r.Engine.Lacks(wanted) {
		return true
	}
	r.has = wanted
	return false
}

// judgeDivergence decides about a replica that has stopped because its group lacks its landmark. If the operator
// has given up changes since, the replica starts again and drops what the group lacks. Otherwise the other
// replicas have been rolled back, and judgeDivergence reports that and waits until ctx ends.
func (k *supervisor) judgeDivergence(ctx context.Context) {
	cfg := &k.host.cfg
	snapshot, err := cfg.Registry.Refresh(ctx)
	switch {
	case err != nil:
		_ = k.scheduler.Sleep(ctx, registryTimeout) // run checks ctx
	case k.diverged.Missing.Time < registry.GivenUp(snapshot):
		k.log.Warn("dropping changes that the operator has given up", "last", k.diverged.Missing)
		cfg.Stored.Forget(k.id)
		k.diverged = nil
	default:
		err := fmt.Errorf("group %d: %w", k.id, k.diverged)
		k.setFailure(err)
		cfg.OnRolledBack(err)
		_ = k.scheduler.Wait(ctx, nil)
	}
}
