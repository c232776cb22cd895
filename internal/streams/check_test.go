package streams

import (
	"slices"
	"strings"
	"testing"
)

// ST1 ST3 ST4: Check notices each missing entry or section.
func TestCheck(t *testing.T) {
	state, _ := GetState(populated(t).r(), testID)
	first := state.Snapshots[0].Time
	for want, key := range map[string][]byte{
		"":    nil,
		"ST1": testID.key(tableEntry, uint64(first)),
		"ST3": testID.sectionKey(first, 0),
		"ST4": testID.key(tableEntry, uint64(state.Head.Time)),
	} {
		h := populated(t)
		if tx := h.x.Begin(); key != nil {
			tx.Writer(1, h.now+1).Delete(key)
			if err := tx.Commit(); err != nil {
				t.Fatal(err)
			}
		}
		var got []string
		Check(h.r(), func(problem string) { got = append(got, problem[:3]) })
		if strings.Join(got, " ") != want {
			t.Errorf("Check reports %q, want %q", got, want)
		}
	}
}

// ST4: trimmed data no longer counts as used, but is referenced for as long as its rows have
// history.
func TestTrimmedData(t *testing.T) {
	h := newHarness(t)
	other := Op{Code: Create, Stream: ID{Name: "another"}}
	h.apply(other.Encode(), nil)
	h.must(Op{Code: Create}, "")
	at := h.must(Op{Code: Append, Sender: 1, Counter: 1, Count: 1}, "\x04data").Position
	h.must(Op{Code: Section, Member: member(1), At: at, Last: true}, "snapshot")
	if got := List(h.r()); !slices.Equal(got, []ID{testID, other.Stream}) {
		t.Errorf("the streams are %v", got)
	}
	if got := Usage(h.r()); got != entryOverhead+5+8 || HasGarbage(h.x, 1) {
		t.Errorf("before Trim %d bytes are used, and HasGarbage is %v", got, HasGarbage(h.x, 1))
	}
	h.must(Op{Code: Trim, At: at}, "")
	referenced := 0
	_ = References(h.x, 1, func(ref DataRef) error { referenced += ref.Len; return nil })
	if got := Usage(h.r()); got != 8 || referenced != 5+8 || !HasGarbage(h.x, 1) {
		t.Errorf("after Trim %d bytes are used and %d referenced, and HasGarbage is %v",
			got, referenced, HasGarbage(h.x, 1))
	}
}
