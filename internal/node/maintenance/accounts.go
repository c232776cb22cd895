package maintenance

import (
	"context"

	"dfs/internal/fs/usage"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// Accounts is the use of the quotas, and what the history budgets have done.
type Accounts struct {
	Quotas    []usage.Quota
	Thinned   uint64        // bytes of history that were discarded to meet a budget
	ThinnedAt hlc.Timestamp // when that last happened, or 0
	Refused   int           // producers whose writes fail because of a budget
}

// Accounts returns the accounts of the cluster. It returns nil unless this node has a replica of the
// namespace, and gets current figures before ctx ends.
func (t *Tasks) Accounts(ctx context.Context) *Accounts {
	r := t.localNamespace()
	if r == nil {
		return nil
	}
	defer r.Release()
	q := usage.Everything
	q.Topic = usage.TopicQuotas
	report, err := t.serveUsage(ctx, r, q)
	if err != nil {
		return nil
	}
	a := &Accounts{Quotas: report.Quotas}
	names := r.Index.At(ids.Namespace, hlc.Latest)
	retain.Producers(names, func(_ retain.Producer, s retain.ProducerState) {
		a.Thinned += s.Thinned
		a.ThinnedAt = max(a.ThinnedAt, s.ThinnedAt)
		if s.Refused {
			a.Refused++
		}
	})
	if names.Err() != nil {
		return nil
	}
	return a
}
