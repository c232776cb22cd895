package maintenance

import (
	"context"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/retention"
	"dfs/namespace"
)

// thinPeriod is how often the leader checks for expired history.
const thinPeriod = time.Second

// Expiring more than bigStep of history at once requires that the wall clock has run for
// gracePeriod without a jump of that size. This leaves time to correct a wrong clock, and to choose
// a policy after upgrading from a release without retention.
const (
	bigStep     = time.Hour
	gracePeriod = 5 * time.Minute
)

// clockStability tracks the last jump of the wall clock by more than bigStep.
type clockStability struct {
	since  time.Duration // time of the jump, since boot
	offset time.Duration // wall clock minus boot clock after the jump
}

// observe takes a reading of both clocks and returns the time since the last jump.
func (s *clockStability) observe(wall hlc.Timestamp, boot time.Duration) time.Duration {
	if offset := time.Duration(wall) - boot; (offset - s.offset).Abs() > bigStep {
		*s = clockStability{since: boot, offset: offset}
	}
	return boot - s.since
}

// thinDue reports whether to advance the retained history from kept to next, given how long the
// clock has been steady.
func thinDue(policy retention.Policy, kept, next retention.Retained, steady time.Duration) bool {
	return policy.ShouldAdvance(kept, next) && (steady >= gracePeriod || next.From-kept.From <= hlc.Timestamp(bigStep))
}

// Retention expires history according to the retention policy.
type Retention struct {
	*Env
	SinceBoot func() time.Duration // monotonic clock that includes suspends
}

// Run expires history according to the policy, until ctx ends.
func (r *Retention) Run(ctx context.Context) {
	var clock clockStability
	Every(ctx, thinPeriod, func() {
		if err := r.thin(ctx, clock.observe(r.now(), r.SinceBoot())); err != nil && ctx.Err() == nil {
			r.Logger.Debug("failed to expire history; will retry", "reason", err)
		}
	})
}

// thin proposes the next expiry step if it is due and this node is the leader.
func (r *Retention) thin(ctx context.Context, steady time.Duration) error {
	if !r.IsLeader() {
		return nil
	}
	now := r.now()
	policy, kept, next := namespace.PreviewThin(r.Index.At(ids.Namespace, hlc.Latest), now)
	if !thinDue(policy, kept, next, steady) {
		return nil
	}
	_, err := r.submit(ctx, ids.Namespace, namespace.Thin{Now: now}.Encode())
	return err
}

// SetPolicy validates and replicates a retention policy (control.CommandRetain).
func (r *Retention) SetPolicy(ctx context.Context, p control.Policy) error {
	policy := retention.Calendar(p.All, p.Hourly, p.Daily)
	if err := policy.Validate(); err != nil {
		return hint.Add(err, "for example: dfs retention set --all 24h --hourly 7d --daily 30d")
	}
	kind, _, err := r.SubmitDurable(ctx, namespace.SetPolicy{Policy: policy})
	if err == nil && kind != errs.OK {
		err = errs.New(kind, "the policy was refused: %v", kind)
	}
	return err
}

// Status returns the policy, the retained history and the snapshots, as applied on this node.
func (r *Retention) Status() *control.Retention {
	names := r.Index.At(ids.Namespace, hlc.Latest)
	policy, kept := namespace.Retained(names)
	all, hourly, daily := policy.Durations()
	out := &control.Retention{
		Policy: control.Policy{All: all, Hourly: hourly, Daily: daily}, From: kept.From, Cuts: kept.Points,
	}
	namespace.Snapshots(names, "", func(name string, at hlc.Timestamp) bool {
		out.Snapshots = append(out.Snapshots, control.Snapshot{Name: name, At: at})
		return true
	})
	return out
}
