package fusefs

import (
	"context"
	"fmt"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
)

// U1: every error kind maps to an errno, and unknown kinds map to EIO.
func TestEveryKindHasAnErrno(t *testing.T) {
	for _, k := range errs.Kinds() {
		if e, ok := errnos[k]; !ok || e == 0 {
			t.Errorf("U1: kind %v has no errno", k)
		}
	}
	if len(errnos) != len(errs.Kinds()) {
		t.Errorf("U1: the table has %d entries for %d kinds", len(errnos), len(errs.Kinds()))
	}
	if status(errs.OK) != fuse.OK || status(errs.Kind(60000)) != fuse.EIO {
		t.Error("U1: OK must map to success and an unknown kind to EIO")
	}
	if got := state.KindOf(fmt.Errorf("waiting: %w", context.Canceled)); got != errs.Interrupted {
		t.Errorf("kind of a cancelled wait = %v, want Interrupted", got)
	}
}
