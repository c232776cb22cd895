package namespace

import (
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// T19: of the absent mounts, a Reap awaits only the one that has unlinked the orphan.
func TestReapAwaitsAbsentUnlinker(t *testing.T) {
	const member, absent, other = 1, 2, 3
	for name, c := range map[string]struct {
		unlinker ids.NodeID
		waive    Waive
		deleted  bool
	}{
		"unlinked by a member":    {member, Waive{Node: other}, true},
		"kept by an absent mount": {member, Waive{Node: absent, Before: hlc.Latest, Keep: []ids.Ino{2}}, true},
		"not waived":              {absent, Waive{Node: other}, false},
		"kept by the unlinker":    {absent, Waive{Node: absent, Before: hlc.Latest, Keep: []ids.Ino{2}}, false},
		"waived by the unlinker":  {absent, Waive{Node: absent, Before: hlc.Latest}, true},
		"the unlinker has left":   {other, Waive{Node: other}, true},
	} {
		h := newWithRoot(t)
		h.create(Create{Parent: 1, Name: "f", Mode: 0o100644})
		h.apply(WithAuthor(Unlink{Parent: 1, Name: "f"}.Encode(), ids.Author{Node: c.unlinker}))
		h.must(Waive{Node: member, Before: hlc.Latest})
		h.must(c.waive)
		h.must(Reap{Members: []ids.NodeID{member}, Absent: []ids.NodeID{member, absent}, Inos: []ids.Ino{2}})
		if _, err := Stat(h.r(), 2); (err != nil) != c.deleted {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// The waiver times of mounts that have left do not accumulate.
func TestReapForgetsMountsThatLeft(t *testing.T) {
	h := newWithRoot(t)
	for node := range ids.NodeID(3) {
		h.must(Waive{Node: node + 1, Before: 7})
	}
	h.must(Reap{Members: []ids.NodeID{1}, Absent: []ids.NodeID{2}})
	for node, want := range map[ids.NodeID]hlc.Timestamp{1: 7, 2: 7, 3: 0} {
		if got := WaiverTime(h.r(), node); got != want {
			t.Errorf("node %d has the waiver time %d, want %d", node, got, want)
		}
	}
}
