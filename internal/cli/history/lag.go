package history

import (
	"context"
	"errors"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// FindLag finds the calls at or below a target that had returned by a retained moment, but took effect
// later. It returns nil if there are none, and if the mount is of a release that cannot tell.
func FindLag(ctx context.Context, t mountcall.Target, at hlc.Timestamp) (*mountcall.Lag, error) {
	reply, err := mountcall.FindLag.Do(ctx, t.Mount, mountcall.LagRequest{Path: t.Path, At: at, Followed: t.Followed()})
	if errors.Is(err, errs.NotSupported) {
		return nil, nil
	}
	return reply.Lag, err
}

// CheckLag is FindLag for a restore to a time that a user has given. Unless o.Partial is set, CheckLag
// fails with errs.Stale if the moment lacks more than writes to open files. A rollback would remove files
// that the user knows to have been there.
//
// Writes to open files do not stop a restore. Nearly every moment of a running database lacks some, and
// a program that has not synced its writes expects to lose them in a crash too.
func CheckLag(ctx context.Context, t mountcall.Target, o RestoreOptions) (*mountcall.Lag, error) {
	if o.At == 0 {
		return nil, nil
	}
	lag, err := FindLag(ctx, t, o.At)
	if err != nil || lag == nil || lag.OnlyWrites || o.Partial {
		return lag, err
	}
	o.At = lag.Moment
	return lag, hint.Add(errs.New(errs.Stale, "%s", describe.Lag(lag)),
		"nothing has been changed; --partial restores without those calls; to restore with them: %s", o.Command(t))
}
