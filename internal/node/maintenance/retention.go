package maintenance

import (
	"context"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
)

// thinPeriod is how often the leader checks for expired history.
const thinPeriod = time.Second

// Expiring more than bigStep of history at once requires that the node has run for gracePeriod. This
// leaves time to correct the clock of a node that has no record of an earlier time.
const (
	bigStep     = time.Hour
	gracePeriod = 5 * time.Minute
)

// thinDue reports whether to advance the retained history from kept to next, given how long the
// node has run.
func thinDue(policy retention.Policy, kept, next retention.Retained, uptime time.Duration) bool {
	return policy.ShouldAdvance(kept, next) && (uptime >= gracePeriod || next.From-kept.From <= hlc.Timestamp(bigStep))
}

// runRetention expires history according to the policy, until ctx ends.
func (w *worker) runRetention(ctx context.Context) {
	w.scheduler.Every(ctx, thinPeriod, func() {
		if err := w.thin(ctx); err != nil && ctx.Err() == nil {
			w.Logger.Debug("failed to expire history; will retry", "reason", err)
		}
	})
}

// thin proposes the next expiry step if it is due and this replica leads.
func (w *worker) thin(ctx context.Context) error {
	if !w.leads() {
		return nil
	}
	names := w.Index.At(ids.Namespace, hlc.Latest)
	now := w.cfg.Clock.Expiry()
	if namespace.IsUnused(names) { // it has nothing to expire, and stays fit to receive a backup
		return nil
	}
	policy, kept, next := retain.PreviewThin(names, namespace.TreeOf(names), now)
	if !thinDue(policy, kept, next, w.scheduler.Since(w.started)) || !w.leads() {
		return nil
	}
	_, err := w.submit(ctx, ids.Namespace, retain.Thin{Now: now}.Encode())
	return err
}

// retentionTimeout is how long Retention waits for the namespace's group.
const retentionTimeout = 500 * time.Millisecond

const retentionMethod remote.Method[struct{}, *control.Retention] = "maintenance.retention"

// Retention returns the policy, the retained history and the snapshots. If the namespace's group
// does not answer in time, it returns the previous result, or nil.
func (t *Tasks) Retention(ctx context.Context) *control.Retention {
	if r := t.localNamespace(); r != nil {
		defer r.Release()
		if out := describeRetention(r.Index.At(ids.Namespace, hlc.Latest)); remote.Owns(r, ids.Namespace) {
			t.lastRetention.Store(out)
			return out
		}
	}
	ctx, cancel := t.scheduler.WithTimeout(ctx, retentionTimeout)
	defer cancel()
	if r, err := retentionMethod.CallNamespace(ctx, t.cfg.Router, struct{}{}); err == nil {
		t.lastRetention.Store(r)
	}
	return t.lastRetention.Load()
}

// localNamespace acquires the local replica that owns the namespace, or returns nil.
func (t *Tasks) localNamespace() *group.Replica {
	g, _ := t.cfg.Router.Locate(ids.Namespace)
	for key := range t.gauges.Range {
		r := key.(*group.Replica)
		if r.ID == g && (r.Engine.Serving() || t.cfg.Router.Colocated(ids.Namespace)) && remote.Owns(r, ids.Namespace) && r.Acquire() {
			return r
		}
	}
	return nil
}

func serveRetention(_ context.Context, r *group.Replica, _ struct{}) (*control.Retention, error) {
	return describeRetention(r.Index.At(ids.Namespace, hlc.Latest)), nil
}

func describeRetention(names index.Reader) *control.Retention {
	policy, kept := retain.Retained(names)
	all, hourly, daily := policy.Durations()
	out := &control.Retention{
		Policy: control.Policy{All: all, Hourly: hourly, Daily: daily}, From: kept.From, Cuts: kept.Points,
	}
	for _, s := range retain.AllSnapshots(names) {
		if s.Dir == ids.RootIno {
			out.Snapshots = append(out.Snapshots, control.Snapshot{Name: s.Name, At: s.At})
		} else {
			out.DirSnapshots++
		}
	}
	return out
}
