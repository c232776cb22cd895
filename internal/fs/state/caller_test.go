package state_test

import (
	"context"
	"testing"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
)

// An interrupted context stays cancelled, as derived contexts require, even though the wait resumes
// after a non-fatal signal.
func TestInterruptedContextStaysCancelled(t *testing.T) {
	c := vfstest.NewMount(t).Signaled(0)
	tries := 0
	err := state.WaitKillable(c, func(ctx context.Context) error {
		tries++
		return errs.Wrap(errs.Interrupted, ctx.Err(), "try %d", tries)
	})
	if tries != 2 || state.KindOf(err) != errs.Interrupted {
		t.Errorf("%d tries, then %v", tries, err)
	}
	select {
	case <-c.Done():
	default:
		t.Error("Done is no longer closed")
	}
	if c.Err() == nil {
		t.Error("Err returned nil after cancellation")
	}
	err = state.WaitKillable(c, func(ctx context.Context) error { tries++; return ctx.Err() })
	if tries != 3 || err != nil {
		t.Errorf("%d tries, then %v: a signal counts once", tries, err)
	}
}
