package namespace

import (
	"testing"

	"dfs/internal/leaf/errs"
)

// A gap in a mount's numbers means that a crash has lost a Share, and with it rights that the mount is using.
func TestShareAfterLostShare(t *testing.T) {
	for seq, want := range map[uint64]errs.Kind{2: errs.OK, 3: errs.Busy} {
		op := Share{Holder: Holder{Node: 1, Incarnation: 1}, Seq: seq}
		if got := op.checkOrder(&Sharing{Incarnation: 1, Seq: 1}, 1); got != want {
			t.Errorf("Share %d after Share 1: %v, want %v", seq, got, want)
		}
	}
}
