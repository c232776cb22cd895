package namespace

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
	"dfs/tests/testenv"
)

// T6 T18: whatever mounts send, the records agree, a request recalls each right in its way, and it gets
// no privilege beside a conflicting use. The end of all mounts leaves no rights.
func TestRandomShares(t *testing.T) {
	rng := testenv.Rand(t)
	h := newWithRoot(t)
	const mounts = 3
	for range 3000 {
		self := ids.NodeID(1 + rng.IntN(mounts))
		op := randomShare(rng, self, GetSharing(h.r(), self))
		res, err := DecodeShareResult(h.must(op))
		if err != nil {
			t.Fatal(err)
		}
		h.check()
		q := op.Requests[0]
		for _, other := range slices.Concat(loadSharers(h.r(), q.File), loadSharers(h.r(), q.File.Dir())) {
			if other.node == self {
				continue
			}
			recalled := slices.ContainsFunc(res.Sharing.Waits, func(r FileRecall) bool {
				return r.Holder == other.node && r.Grant == Grant{q.File, q.Conflicts()}
			})
			if other.rights&q.Conflicts() != 0 && !recalled || res.Grants[0].Rights&other.rights.Excludes() != 0 {
				t.Fatalf("%+v gets %+v beside %+v", q, res, other)
			}
		}
	}
	for node := range ids.NodeID(mounts) {
		h.must(EndHolding{Holder{node + 1, 1}})
	}
	h.check()
	if key, _, left := h.r().Last(table.Range(table.Sharers)); left {
		t.Errorf("rights to %+v are left", keyFile(key))
	}
}

// T18: a mount gets the rights to a file that it creates only if it writes other files in a shared
// directory, and no other mount's rights cover the new file.
func TestRightsOfCreator(t *testing.T) {
	creator := Holder{1, 1}
	other := Holder{2, 1}
	reads := FileRequest{File: FileRef{ids.RootIno, 50}, Uses: Uses}
	writes := func(ino ids.Ino) FileRequest {
		return FileRequest{File: FileRef{ids.RootIno, ino}, Uses: UsesFile, Writes: true, OnlyFile: true}
	}
	for name, c := range map[string]struct {
		own, others FileRequest
		noRights    bool
		sharer      uint32
		want        Rights
	}{
		"both write":           {own: writes(51), others: writes(50), sharer: 1, want: Uses | Privileges},
		"not asked for":        {own: writes(51), others: writes(50)},
		"earlier incarnation":  {own: writes(51), others: writes(50), sharer: 2},
		"first file":           {others: writes(50), sharer: 1},
		"without leases":       {own: writes(51), others: writes(50), noRights: true, sharer: 1},
		"alone":                {own: writes(51), sharer: 1},
		"other has the number": {own: writes(51), others: writes(ids.RootIno + 1), sharer: 1},
		"other reads all":      {own: writes(51), others: reads, sharer: 1},
	} {
		h := newWithRoot(t)
		h.must(Share{Holder: other, Seq: 1, Reset: true, Requests: []FileRequest{c.others}})
		h.must(Share{Holder: creator, Seq: 7, Reset: true, NoRights: c.noRights, Requests: []FileRequest{c.own}})
		op := Create{Parent: ids.RootIno, Name: "f", Mode: Regular.Mode(), Sharer: c.sharer}
		_, body := h.apply(WithAuthor(op.Encode(), ids.Author{Node: creator.Node}))
		made, err := DecodeCreateResult(body)
		h.check()
		recorded := newRightsTable(newChange(dataformat.Current, h.r(), 0)).get(creator.Node, FileRef{ids.RootIno, made.Ino})
		if err != nil || made.Rights != c.want || recorded != c.want || c.want != 0 && made.Seq != 7 {
			t.Errorf("%s: %+v, %v; the namespace has recorded %b", name, made, err, recorded)
		}
	}
}

// A snapshot stops waiting for a draining writer at a limit, and the writer keeps its rights.
func TestDrainAllLimit(t *testing.T) {
	writer := Holder{1, 1}
	taker := Holder{2, 1}
	for stalled, limit := range map[bool]time.Duration{true: SnapshotPatience, false: MaxStall} {
		h := newWithRoot(t)
		h.must(Share{Holder: writer, Reset: true, Requests: []FileRequest{{File: FileRef{1, 2}, Writes: true}}})
		h.must(Share{Holder: taker, Reset: true, Requests: []FileRequest{DrainAll}})
		for waited := time.Second; waited <= limit; waited += time.Second {
			h.now += hlc.Timestamp(time.Second)
			h.must(Share{Holder: writer, Draining: true})
			h.must(Share{Holder: taker, Stalled: stalled, Overdue: GetSharing(h.r(), taker.Node).Waits})
			if s := GetSharing(h.r(), writer.Node); s.Revoked || (len(s.Recalls) == 0) != (waited == limit) {
				t.Fatalf("after %v of %v, the writer has %+v", waited, limit, s)
			}
		}
	}
}

func randomShare(rng *rand.Rand, self ids.NodeID, s Sharing) Share {
	file := func() FileRef { return FileRef{ids.Ino(1 + rng.IntN(2)), ids.Ino(1 + rng.IntN(2))} }
	op := Share{
		Holder:  Holder{self, 1},
		Seq:     s.Seq + 1,
		Reset:   s.Incarnation == 0 || s.Revoked || s.bannedUntil != 0 || rng.IntN(10) == 0,
		Pausing: rng.IntN(1000) == 0,
		Keep:    []Grant{{file(), Rights(rng.Uint32())}, {file().Dir(), Rights(rng.Uint32()) | Privileges.Marks()}},
		Answers: s.Recalls[:rng.IntN(len(s.Recalls)+1)],
		Requests: []FileRequest{{
			File:     file(),
			Uses:     Rights(rng.Uint32()) & Uses,
			Outdated: Rights(rng.Uint32()) & Caches,
			Writes:   rng.IntN(2) == 0,
		}},
	}
	if rng.IntN(10) == 0 {
		op.Requests = append(op.Requests, DrainAll)
	}
	if rng.IntN(10) == 0 {
		op.Overdue = s.Waits
	}
	return op
}
