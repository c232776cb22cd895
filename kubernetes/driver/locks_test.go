package driver

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// An operation outlasts its caller, who learns that in time. It excludes others until it has ended.
func TestSlowOperation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l locks
		runs := 0
		for _, want := range []codes.Code{codes.DeadlineExceeded, codes.Aborted, codes.OK} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			_, err := do(ctx, &l, "volume", func(ctx context.Context) (int, error) {
				runs++
				if runs == 1 {
					time.Sleep(150 * time.Second)
				}
				if ctx.Err() != nil {
					t.Error("the operation was cancelled")
				}
				return 0, nil
			})
			if status.Code(err) != want || ctx.Err() != nil {
				t.Errorf("got %v, want %v before the deadline (%v)", err, want, ctx.Err())
			}
			cancel()
		}
		if runs != 2 {
			t.Errorf("%d operations have run", runs)
		}
	})
}
