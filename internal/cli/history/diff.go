package history

import (
	"context"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/hlc"
)

// Diff compares a directory or file at two retained moments, in either order, from their
// metadata. It fails with errs.NotFound if the path existed at neither.
func Diff(ctx context.Context, t mountcall.Target, from, to hlc.Timestamp) (mountcall.DiffReply, error) {
	var all mountcall.DiffReply
	add := func(part mountcall.DiffReply) error {
		all.Changes = append(all.Changes, part.Changes...)
		all.Skipped = append(all.Skipped, part.Skipped...)
		all.Expired = append(all.Expired, part.Expired...)
		return nil
	}
	req := mountcall.DiffRequest{Path: t.Path, From: from, To: to, Followed: t.Followed()}
	last, err := mountcall.Diff.Stream(ctx, t.Mount, req, add)
	if err != nil {
		return mountcall.DiffReply{}, err
	}
	all.FromPath = last.FromPath
	all.ToPath = last.ToPath
	err = add(last)
	return all, err
}
