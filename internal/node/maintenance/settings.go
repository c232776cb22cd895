package maintenance

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
)

// currentRetentionMethod is retentionMethod as a linearizable read. The status may show an old policy,
// but a change must not be based on one: it would set the parts that it leaves out back to old values.
const currentRetentionMethod remote.Method[struct{}, *control.Retention] = "maintenance.current-retention"

func serveCurrentRetention(ctx context.Context, r *group.Replica, none struct{}) (*control.Retention, error) {
	if _, err := r.Engine.ReadLatest(ctx, ids.Namespace); err != nil {
		return nil, err
	}
	return serveRetention(ctx, r, none)
}

// SetRetention serves control.SetRetention. It returns once the new settings are durable, and fails
// with errs.Invalid if the resulting policy is not valid.
func (t *Tasks) SetRetention(ctx context.Context, req control.RetentionRequest) (control.RetentionReply, error) {
	var reply control.RetentionReply
	var oldBudget int64 // 0 for the automatic budget, whose size keeps changing
	if req.Budget != nil && req.Consent.NeedsEstimate() {
		history, err := t.History(ctx) // takes long, so it comes before the read of the policy
		if err != nil {
			return reply, err
		}
		reply.BudgetLoss = budgetLoss(history, int64(*req.Budget))
		if !history.Automatic {
			oldBudget = history.Budget
		}
	}
	old, err := currentRetentionMethod.CallNamespace(ctx, t.cfg.Router, struct{}{})
	if err != nil {
		return reply, err
	}
	reply.Policy = control.Policy{
		All:    *cmp.Or(req.All, &old.Policy.All),
		Hourly: *cmp.Or(req.Hourly, &old.Policy.Hourly),
		Daily:  *cmp.Or(req.Daily, &old.Policy.Daily),
	}
	policy := retention.Calendar(reply.Policy.All, reply.Policy.Hourly, reply.Policy.Daily)
	if err := policy.Validate(); err != nil {
		return reply, hint.Add(err, "for example: dfs retention set --all 24h --hourly 7d --daily 30d")
	}
	reply.PolicyLoss = policyLoss(old, reply.Policy, hlc.FromTime(t.cfg.Clock.Time()))

	loss := ""
	if reply.PolicyLoss != nil {
		loss += fmt.Sprintf("policy %v;", old.Policy)
	}
	if reply.BudgetLoss != nil {
		loss += fmt.Sprintf("budget %d;", oldBudget)
	}
	reply.Decision = req.Consent.Decide(loss)
	if reply.Applied && req.ChangesPolicy() {
		err = t.configure(ctx, "policy", retain.SetPolicy{Policy: policy})
	}
	if reply.Applied && req.Budget != nil && err == nil {
		err = t.configure(ctx, "budget", retain.SetBudget{Bytes: *req.Budget})
	}
	return reply, err
}

// policyLoss returns what the policy p would discard at the time now, or nil if p keeps all that the
// present policy keeps.
func policyLoss(present *control.Retention, p control.Policy, now hlc.Timestamp) *control.PolicyLoss {
	old := present.Policy
	if p.All >= old.All && max(p.All, p.Hourly) >= old.Hourly && max(p.All, p.Hourly, p.Daily) >= old.Daily {
		return nil
	}
	var snapshots []hlc.Timestamp
	for _, s := range present.Snapshots {
		snapshots = append(snapshots, s.At)
	}
	kept := retention.Retained{From: present.From, Points: present.Cuts}
	next := retention.Calendar(p.All, p.Hourly, p.Daily).Next(kept, snapshots, now)

	loss := &control.PolicyLoss{Old: old}
	if p.All < old.All && next.From > present.From {
		loss.From = next.From
	}
	if lost := slices.DeleteFunc(slices.Clone(present.Cuts), next.Has); len(lost) > 0 {
		loss.Moments = len(lost)
		loss.First = lost[0]
		loss.Last = lost[len(lost)-1]
	}
	return loss
}

// budgetLoss returns nil if the cluster's history is sure to fit into a new budget. The automatic
// budget, 0, follows the free space, so any history may exceed it.
func budgetLoss(h *control.History, budget int64) *control.BudgetLoss {
	if h.Bytes <= budget || budget == 0 && h.Automatic {
		return nil
	}
	return &control.BudgetLoss{History: h.Bytes, Budget: budget}
}
