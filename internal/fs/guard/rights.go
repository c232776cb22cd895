package guard

import (
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// share checks a Share, and returns its replacement (GD10). One Share serves many calls, so the guard
// leaves out what the client may not ask for instead of refusing the rest.
func (c *check) share(op namespace.Share) ([]byte, error) {
	if err := c.requireHolder(op.Holder); err != nil {
		return nil, err
	}
	op.NoRights = op.NoRights || c.cfg.NoLeases
	op.Draining = op.Draining && !c.cfg.ReadOnly // it has no writes to drain
	for i, q := range op.Requests {
		switch {
		case c.cfg.ReadOnly && (q.Writes || q.Outdated != 0 || q == namespace.DrainAll): // GD3
			return nil, errReadOnly
		case q == namespace.DrainAll, c.now.reaches(q.File.Home):
		case !c.fresh:
			return nil, errUnreachable
		case c.reachesFileOf(namespace.Claim{Dir: q.File.Home, For: q.File.Ino}):
			op.Requests[i].OnlyFile = true
		default:
			op.Requests[i] = namespace.FileRequest{}
		}
	}
	c.timeFileRecalls(&op)
	return op.Encode(), nil
}

// timeFileRecalls keeps a client from revoking the rights of a mount that has not had its time. The
// guard counts from when it first sees a recall, at any Share of the client.
func (c *check) timeFileRecalls(op *namespace.Share) {
	newest := c.cfg.State.Applied(c.ctx, ids.Namespace) // rights are unversioned
	for _, r := range namespace.GetSharing(newest, c.cfg.Client).Waits {
		if !c.fileRecalls.get(r).valid {
			c.fileRecalls.put(r, c.instant())
		}
	}
	op.Overdue = slices.DeleteFunc(op.Overdue, func(r namespace.FileRecall) bool {
		return c.since(c.fileRecalls.get(r)) < namespace.RevokeAfter
	})
	now := hlc.FromTime(c.cfg.Now())
	for _, r := range op.Overdue {
		holder := namespace.GetSharing(newest, r.Holder)
		op.Stalled = op.Stalled || holder.IsDraining(r, now) && c.stallExcuses(r.At)
	}
}
