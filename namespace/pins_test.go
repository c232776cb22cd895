package namespace

import (
	"fmt"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/retain"
)

// A pin on an expired timestamp can only shrink, belongs to one mount, and lasts as long as its term.
func TestPins(t *testing.T) {
	h := newHarness(t)
	h.now += 1000
	early, late := hlc.Timestamp(h.now), hlc.Timestamp(h.now+1)
	expect := func(when string, want ...retention.Pin) {
		t.Helper()
		if got := retain.ExpiredPins(h.r()); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: the pins are %v, want %v", when, got, want)
		}
	}
	all, some := retention.Pin{At: early, All: true}, retention.Pin{At: early, Inos: []ids.Ino{3, 5}}
	h.must(retain.SetPins{Node: 1, Pins: retention.Pins{all}})
	expect("while the timestamp is retained")
	h.now += 1000
	h.must(retain.SetPolicy{Policy: retention.Policy{All: 1}})
	h.must(retain.Thin{Now: hlc.Latest})
	h.must(retain.SetPins{Node: 1, Pins: retention.Pins{{At: late, All: true}}})
	h.must(retain.SetPins{Node: 2, Pins: retention.Pins{all}})
	expect("after late attempts to pin", all)

	h.must(retain.SetPins{Node: 1, Pins: retention.Pins{some}})
	h.must(retain.SetPins{Node: 1, Pins: retention.Pins{all}})
	expect("after an attempt to grow", some)
	h.must(retain.SetPins{Node: 1, Pins: retention.Pins{{At: early, Inos: []ids.Ino{4, 5}}}})
	if !retain.Pinned(h.r(), 1, early, 5) || retain.Pinned(h.r(), 1, early, 4) ||
		retain.Pinned(h.r(), 1, early, 3) || retain.Pinned(h.r(), 2, early, 5) {
		t.Errorf("the pins are %v", retain.ExpiredPins(h.r()))
	}

	for range 3 {
		h.now += hlc.Timestamp(retain.PinTerm / 2)
		h.must(retain.SetPins{Node: 1})
		h.must(retain.Thin{Now: hlc.Latest})
	}
	expect("with a term that is renewed", retention.Pin{At: early, Inos: []ids.Ino{5}})
	h.now += hlc.Timestamp(retain.PinTerm)
	h.must(retain.Thin{Now: hlc.Latest})
	expect("after the term")
	if count := retain.PinCount(h.r(), 1); count != 0 {
		t.Errorf("the term still counts %d pins", count)
	}
}

// A mount cannot fill the namespace with pins.
func TestPinLimit(t *testing.T) {
	h := newHarness(t)
	for at := range hlc.Timestamp(retain.MaxPins + 1) {
		h.must(retain.SetPins{Node: 1, Pins: retention.Pins{{At: at + 1, All: true}}})
	}
	if !retain.Pinned(h.r(), 1, retain.MaxPins, 0) || retain.Pinned(h.r(), 1, retain.MaxPins+1, 0) {
		t.Error("the limit is not MaxPins")
	}
}

// The term counts a pin once, however often an operation names its timestamp. With a wrong count, pins would
// outlive the term, or new ones would be ignored.
func TestRepeatedPin(t *testing.T) {
	other, hold, release := retention.Pin{At: 1, All: true}, retention.Pin{At: 2, All: true}, retention.Pin{At: 2}
	for _, before := range []retention.Pin{hold, release} {
		for _, pins := range []retention.Pins{{hold, hold}, {hold, release}, {release, hold}, {release, release}} {
			h := newHarness(t)
			h.must(retain.SetPins{Node: 1, Pins: retention.Pins{other, before}})
			h.must(retain.SetPins{Node: 1, Pins: pins})
			want := uint64(1)
			if pins[1].All {
				want++
			}
			count := retain.PinCount(h.r(), 1)
			if pinned := retain.Pinned(h.r(), 1, hold.At, 0); pinned != pins[1].All || count != want {
				t.Errorf("%v after %v: pinned is %v with a count of %d, want %v and %d",
					pins, before, pinned, count, pins[1].All, want)
			}
		}
	}
}
