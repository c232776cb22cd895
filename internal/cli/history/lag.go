package history

import (
	"context"
	"errors"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// FindLag finds the calls at or below a target that had returned by a retained moment, but took effect
// later.
func FindLag(ctx context.Context, t mountcall.Target, at hlc.Timestamp) (mountcall.LagReply, error) {
	reply, err := mountcall.FindLag.Do(ctx, t.Mount, mountcall.LagRequest{Path: t.Path, At: at, Followed: t.Followed()})
	if errors.Is(err, errs.NotSupported) {
		return mountcall.LagReply{Doubt: "the mount is of an earlier release"}, nil
	}
	return reply, err
}

// CheckLag is FindLag for a restore to a time that a user has given. Unless o.Partial is set, CheckLag
// fails with errs.Stale if the moment lacks more than writes to open files. A rollback would remove files
// that the user knows to have been there.
//
// Writes to open files do not stop a restore. Nearly every moment of a running database lacks some, and
// a program that has not synced its writes expects to lose them in a crash too.
func CheckLag(ctx context.Context, t mountcall.Target, o RestoreOptions) (mountcall.LagReply, error) {
	if o.At == 0 {
		return mountcall.LagReply{}, nil
	}
	found, err := FindLag(ctx, t, o.At)
	if err != nil || found.Lag == nil || found.Lag.OnlyWrites || o.Partial {
		return found, err
	}
	o.At = found.Lag.Moment
	return found, hint.Add(errs.New(errs.Stale, "%s", strings.Join(describe.LagWarnings(found), "; ")),
		"nothing has been changed; --partial restores without those calls; to restore with them: %s", o.Command(t))
}
