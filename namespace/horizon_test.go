package namespace

import (
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// T12: a leader's plan may be out of date by the time it is applied.
func TestOutdatedTrim(t *testing.T) {
	h := newWithRoot(t)
	file := h.create(Create{Parent: ids.RootIno, Name: "f", Mode: 0o100644})
	trim := func(to retain.Horizon, cutoff hlc.Timestamp) retain.Trim {
		return retain.Trim{Cutoff: cutoff, Inodes: []retain.InodeHorizon{{Ino: file, Horizon: to}}}
	}
	want := retain.Horizon{Before: 20, Stable: 20}
	for _, to := range []retain.Horizon{want, {Before: 15, Stable: 15}, retain.Erased} {
		h.must(trim(to, h.now))
		if retain.HorizonOf(h.r(), file) != want {
			t.Errorf("after a Trim to %v the horizon is %v", to, retain.HorizonOf(h.r(), file))
		}
	}
	for _, op := range []retain.Trim{trim(retain.Horizon{Before: 40, Stable: 40}, 30),
		trim(retain.Horizon{Before: 30, Stable: 40}, 40), trim(want, h.now+1000)} {
		if kind, _ := h.do(op); kind != errs.Invalid {
			t.Errorf("%+v: %v", op, kind)
		}
	}
}
