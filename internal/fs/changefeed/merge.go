package changefeed

import (
	"cmp"
	"context"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/remote"
)

// groupsOf returns the IDs of all groups in ascending order.
func groupsOf(layout placement.Layout) (groups []ids.Group) {
	if !layout.Planned() {
		return []ids.Group{group.First}
	}
	for _, g := range layout.Groups {
		groups = append(groups, g.ID)
	}
	return groups
}

// idle reports whether a group neither owns a subgroup nor takes part in a move. The feed does not
// wait for all members of such a group.
func idle(layout placement.Layout, g ids.Group) bool {
	return layout.Planned() && !slices.Contains(layout.Owner, g) &&
		!slices.ContainsFunc(layout.Moves, func(m placement.Move) bool { return m.From == g || m.To == g })
}

// newest returns the timestamp of the last operation in any group; see headMethod.
func (f *Feed) newest(ctx context.Context, sync bool) (at hlc.Timestamp, err error) {
	err = remote.Retry(ctx, f.router, func() error {
		layout := f.layout()
		heads, err := remote.Each(ctx, f.router, groupsOf(layout), func(ctx context.Context, g ids.Group) (hlc.Timestamp, error) {
			return headMethod.Call(ctx, f.router, g, sync && !idle(layout, g))
		})
		at = slices.Max(heads)
		return err
	})
	return at, err
}

// scanAll returns a page of the operations of all groups in (after, upTo] (CF2).
func (f *Feed) scanAll(ctx context.Context, after, upTo hlc.Timestamp) (page scan, err error) {
	err = remote.Retry(ctx, f.router, func() error {
		layout := f.layout()
		if after < layout.Forgotten && after < upTo {
			return forgotten(after, layout.Forgotten)
		}
		scans, err := remote.Each(ctx, f.router, groupsOf(layout), func(ctx context.Context, g ids.Group) (scan, error) {
			return scanMethod.Call(ctx, f.router, g, scanRequest{After: after, UpTo: upTo, Idle: idle(layout, g)})
		})
		if err != nil {
			return err
		}
		page = merge(scans)
		if page.LastMove > layout.LastMove {
			return errs.Moved // a subgroup may be in a group that this layout does not have
		}
		if len(page.Absent) > 0 {
			return errs.Moved // a subgroup and its gaps have moved between the scans of two groups
		}
		if len(page.Gaps) > 0 && page.Gaps[0].After <= after && after < upTo {
			return missed(page.Gaps[0])
		}
		if layout.LastGroup > group.First { // versions of different groups are unrelated
			for i := range page.Ops {
				page.Ops[i].Version = 0
			}
		}
		return nil
	})
	return page, err
}

// merge combines the scans of all groups, by ascending group ID, into one of limited weight. It
// does not separate operations with equal timestamps, and ends where the first gap begins.
func merge(scans []scan) scan {
	out := scan{Through: hlc.Latest, Absent: slices.Clone(scans[0].Absent)}
	for _, s := range scans {
		out.Absent = slices.DeleteFunc(out.Absent, func(sub ids.Subgroup) bool {
			return !slices.Contains(s.Absent, sub)
		})
		out.Ops = append(out.Ops, s.Ops...)
		out.Gaps = append(out.Gaps, s.Gaps...)
		out.Through = min(out.Through, s.Through)
		out.LastMove = max(out.LastMove, s.LastMove)
		if s.First != 0 {
			out.First = min(cmp.Or(out.First, s.First), s.First)
		}
	}
	out.Gaps = hlc.MergeGaps(out.Gaps)
	if len(out.Gaps) > 0 {
		out.Through = min(out.Through, out.Gaps[0].After)
	}
	slices.SortStableFunc(out.Ops, func(a, b operation) int { return cmp.Compare(a.At, b.At) })
	weight := 0
	for i, o := range out.Ops {
		if o.At > out.Through {
			out.Ops = out.Ops[:i]
			break
		}
		weight += o.weight()
		if weight >= pageWeight {
			out.Through = o.At
		}
	}
	return out
}
