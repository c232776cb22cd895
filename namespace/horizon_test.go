package namespace

import (
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// T12: a leader's plan may be out of date by the time it is applied.
func TestOutdatedTrim(t *testing.T) {
	h := newWithRoot(t)
	file := h.create(Create{Parent: ids.RootIno, Name: "f", Mode: 0o100644})
	trim := func(to Horizon, cutoff hlc.Timestamp) Trim {
		return Trim{Cutoff: cutoff, Inodes: []InodeHorizon{{file, to}}}
	}
	want := Horizon{20, 20}
	for _, to := range []Horizon{want, {15, 15}, Erased} {
		h.must(trim(to, h.now))
		if HorizonOf(h.r(), file) != want {
			t.Errorf("after a Trim to %v the horizon is %v", to, HorizonOf(h.r(), file))
		}
	}
	for _, op := range []Trim{trim(Horizon{40, 40}, 30), trim(Horizon{30, 40}, 40), trim(want, h.now+1000)} {
		if kind, _ := h.do(op); kind != errs.Invalid {
			t.Errorf("%+v: %v", op, kind)
		}
	}
}
