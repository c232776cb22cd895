package node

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

// thinPeriod is how often the first member of the view looks whether moments of the past are due to be let go.
const thinPeriod = time.Second

// A step that lets go of more than bigStep waits until the clock has gone on for settleTime without being set by as much. By then one that was wrong
// when the machine started, or was set to a wrong time, is set right, and who has a policy only since this version can say what to keep.
const (
	bigStep    = time.Hour
	settleTime = 5 * time.Minute
)

// steadiness follows for how long the wall clock has gone on without being set by much.
type steadiness struct {
	since  time.Duration // since boot
	offset time.Duration // of the wall clock then
}

// look returns for how long, as of two clocks.
func (s *steadiness) look(wall hlc.Timestamp, boot time.Duration) time.Duration {
	if offset := time.Duration(wall) - boot; (offset - s.offset).Abs() > bigStep {
		*s = steadiness{since: boot, offset: offset}
	}
	return boot - s.since
}

// due says whether a step is to be made now by a node whose clock has been steady for some time.
func due(policy retention.Policy, kept, next retention.Kept, steady time.Duration) bool {
	return policy.Worth(kept, next) && (steady >= settleTime || next.From-kept.From <= hlc.Timestamp(bigStep))
}

// thinAll lets go of the past as the policy says, until ctx ends.
func (n *instance) thinAll(ctx context.Context) {
	var clock steadiness
	every(ctx, thinPeriod, func() {
		if err := n.thin(ctx, clock.look(n.physical(), sinceBoot())); err != nil && ctx.Err() == nil {
			n.log.Debug("the past is let go later", "reason", err)
		}
	})
}

// thin proposes the next step, if it is due and this node's turn.
func (n *instance) thin(ctx context.Context, steady time.Duration) error {
	if !n.leads.Load() {
		return nil
	}
	now := n.physical()
	policy, kept, next := namespace.Thinned(n.index.At(ids.Namespace, hlc.Latest), now)
	if !due(policy, kept, next, steady) {
		return nil
	}
	_, err := n.agree(ctx, ids.Namespace, namespace.Thin{Now: now}.Encode())
	return err
}

// setPolicy answers control.CommandRetain.
func (n *instance) setPolicy(ctx context.Context, p control.Policy) error {
	policy := retention.Calendar(p.All, p.Hourly, p.Daily)
	if err := policy.Validate(); err != nil {
		return hint.Add(err, "for example: dfs retention set --all 24h --hourly 7d --daily 30d")
	}
	kind, _, err := n.inOrder(ctx, namespace.SetPolicy{Policy: policy})
	if err == nil && kind != errs.OK {
		err = errs.New(kind, "the policy was refused: %v", kind)
	}
	return err
}

// retention returns what is kept of the past, as far as this node has heard.
func (n *instance) retention() *control.Retention {
	r := n.index.At(ids.Namespace, hlc.Latest)
	policy, kept := namespace.Retained(r)
	all, hourly, daily := policy.Times()
	out := &control.Retention{Policy: control.Policy{All: all, Hourly: hourly, Daily: daily}, From: kept.From, Cuts: kept.Cuts}
	namespace.Snapshots(r, "", func(name string, at hlc.Timestamp) bool {
		out.Snapshots = append(out.Snapshots, control.Snapshot{Name: name, At: at})
		return true
	})
	return out
}
