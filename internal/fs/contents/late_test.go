package contents

import (
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// O8: a buffered write of bytes 2 and 3 arrives after some other changes.
func TestLateWrite(t *testing.T) {
	const self, other = 1, 2
	type step struct {
		node ids.NodeID
		op   Op
		data string
	}
	write := func(node ids.NodeID, off int64) step { return step{node, Write{Ino: 1, Off: off}, "XX"} }
	for name, c := range map[string]struct {
		steps []step
		want  errs.Kind
	}{
		"no change":                {nil, errs.OK},
		"own write":                {[]step{write(self, 2)}, errs.OK},
		"own truncation":           {[]step{{self, Truncate{Ino: 1}, ""}}, errs.OK},
		"writes on both sides":     {[]step{write(other, 0), write(other, 4)}, errs.OK},
		"own write after another":  {[]step{write(other, 0), write(self, 2)}, errs.OK},
		"append":                   {[]step{{other, Append{Ino: 1}, "X"}}, errs.OK},
		"write to the first byte":  {[]step{write(other, 1)}, errs.Stale},
		"write to the last byte":   {[]step{write(other, 3)}, errs.Stale},
		"write, then own writes":   {[]step{write(other, 2), write(self, 0), write(self, 4)}, errs.Stale},
		"truncation":               {[]step{{other, Truncate{Ino: 1}, ""}}, errs.Stale},
		"truncation, then a write": {[]step{{other, Truncate{Ino: 1}, ""}, write(other, 6)}, errs.Stale},
		"hole":                     {[]step{{other, PunchHole{Ino: 1, Off: 2, Len: 1}, ""}}, errs.Stale},
		"copy of older bytes":      {[]step{{other, Clone{Src: 1, Dst: 1, DstOff: 2, Len: 1}, ""}}, errs.Stale},
	} {
		for _, batched := range []bool{false, true} {
			h := newHarness(t)
			apply := func(s step) errs.Kind {
				kind, _ := h.apply(WithAuthor(s.op.Encode(), ids.Author{Node: s.node}), []byte(s.data))
				return kind
			}
			apply(step{other, Write{Ino: 1}, "abcdefgh"})
			late := step{self, Write{Ino: 1, Off: 2, AloneUntil: h.now}, "!!"}
			if batched {
				late.op = WriteMany{Ino: 1, Parts: []Part{{2, 1}, {3, 1}}, AloneUntil: h.now}
			}
			for _, s := range c.steps {
				apply(s)
			}
			kind := apply(late)
			written := string(h.read(h.r(), 1, 2, 2)) == late.data
			if kind != c.want || written != (c.want == errs.OK) {
				t.Errorf("%s: %T gives %v, want %v; written: %v", name, late.op, kind, c.want, written)
			}
		}
	}
}
