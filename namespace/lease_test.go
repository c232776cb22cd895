package namespace

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

var reader, writer = Holder{Node: 1, Incarnation: 5}, Holder{Node: 2, Incarnation: 5}

func (h *harness) lease(who Holder, claims ...Claim) LeaseResult {
	h.t.Helper()
	res, _ := DecodeLeaseResult(h.must(Lease{who, claims, true}))
	h.check()
	return res
}

func (h *harness) intend(claims []Claim, waited ...Blocker) []Blocker {
	h.t.Helper()
	blockers, _ := DecodeBlockers(h.must(Intend{writer, claims, waited}))
	h.check()
	return blockers
}

// T15: each operation conflicts with exactly the leases that cover what it changes, and ClaimsOf foresees them.
func TestLeaseConflicts(t *testing.T) {
	const a, b, sub, file, moved ids.Ino = 2, 3, 4, 5, 6 // a/sub, a/file, and b/moved, which was created in a
	setUp := func() *harness {
		h := newWithRoot(t)
		h.create(Create{Parent: ids.RootIno, Name: "a", Mode: Directory.Mode()})
		h.create(Create{Parent: ids.RootIno, Name: "b", Mode: Directory.Mode()})
		h.create(Create{Parent: a, Name: "sub", Mode: Directory.Mode()})
		h.create(Create{Parent: a, Name: "file", Mode: Regular.Mode()})
		h.create(Create{Parent: a, Name: "moved", Mode: Regular.Mode()})
		h.must(Rename{OldParent: a, OldName: "moved", NewParent: b, NewName: "moved"})
		h.must(SetXattr{Ino: file, Name: "user.a"})
		h.must(SetXattr{Ino: b, Name: "user.a"})
		return h
	}
	type conflicts map[ids.Ino]Parts
	for _, c := range []struct {
		op   Op
		want conflicts
	}{
		{Create{Parent: a, Name: "new", Mode: Directory.Mode()}, conflicts{a: Listing}},
		{Tmpfile{Parent: a}, nil},
		{Link{Ino: file, Parent: b, Name: "new"}, conflicts{a: Listing, b: Listing}},
		{Unlink{Parent: b, Name: "moved"}, conflicts{a: Listing, b: Listing}},
		{Rmdir{Parent: a, Name: "sub"}, conflicts{a: Listing | Paths, sub: Listing}},
		{Rename{OldParent: a, OldName: "file", NewParent: a, NewName: "new"}, conflicts{a: Listing}},
		{
			Rename{OldParent: b, OldName: "moved", NewParent: a, NewName: "sub", Flags: RenameExchange},
			conflicts{a: Listing | Paths, b: Listing, sub: Listing},
		},
		{SetAttr{Ino: sub, Valid: AttrMode, Mode: 0o700}, conflicts{sub: Listing | Permissions}},
		{SetAttr{Ino: sub, Valid: AttrUID, UID: 1}, conflicts{sub: Listing | Permissions}},
		{SetAttr{Ino: sub, Valid: AttrGID, GID: 1}, conflicts{sub: Listing | Permissions}},
		{SetAttr{Ino: sub, Valid: AttrMtimeNow}, conflicts{sub: Listing}},
		{SetXattr{Ino: sub, Name: "security.label"}, conflicts{sub: Listing | Permissions}},
		{RemoveXattr{Ino: b, Name: "user.a"}, conflicts{b: Listing | Permissions}},
		{SetFlags{Ino: sub, Flags: Immutable}, conflicts{sub: Listing | Permissions}},
		{SetAttr{Ino: moved, Valid: AttrMode, Mode: 0o777}, conflicts{a: Listing}},
		{SetAttr{Ino: moved, Valid: AttrMode, Mode: ModeSetuid}, conflicts{a: Listing | Permissions}},
		{SetAttr{Ino: moved, Valid: AttrMode, Mode: ModeSetgid}, conflicts{a: Listing | Permissions}},
		{SetXattr{Ino: file, Name: "user.b"}, conflicts{a: Listing}},
		{SetXattr{Ino: file, Name: CapabilityXattr}, conflicts{a: Listing | Permissions}},
		{RemoveXattr{Ino: file, Name: "user.a"}, conflicts{a: Listing}},
		{SetFlags{Ino: file, Flags: Immutable}, conflicts{a: Listing | Permissions}},
		{Touch{[]Access{{Ino: file, At: 1 << 40}}}, nil},
		{SetQuota{Dir: a, Limits: Limits{Files: 9}}, nil},
		{retain.Snapshot{Dir: a, Name: "s"}, nil},
	} {
		for _, dir := range []ids.Ino{ids.RootIno, a, b, sub} {
			for _, part := range []Parts{Paths, Listing, Contents, Permissions} {
				h := setUp()
				h.lease(reader, Claim{Dir: dir, Parts: part})
				before := Digest(h.r())
				kind, body := h.apply(WithAuthor(c.op.Encode(), ids.Author{Node: writer.Node}))
				if c.want[dir]&part == 0 {
					if kind != errs.OK {
						t.Errorf("%#v with a lease on part %d of %d: %v", c.op, part, dir, kind)
					}
					continue
				}
				covers := func(c Claim) bool { return c.Dir == dir && c.Parts&part != 0 }
				claims, _ := DecodeConflicts(body)
				if kind != errs.Leased || Digest(h.r()) != before || !slices.ContainsFunc(claims, covers) ||
					!slices.ContainsFunc(ClaimsOf(h.r(), c.op), covers) {
					t.Errorf("%#v with a lease on part %d of %d: %v, %v", c.op, part, dir, kind, claims)
				}
				if kind, _ := h.apply(WithAuthor(c.op.Encode(), ids.Author{Node: reader.Node})); kind != errs.OK {
					t.Errorf("%#v by the holder: %v", c.op, kind)
				}
			}
		}
	}
}

// T15: a recall ends with an answer, a revocation or the holder's next incarnation. Only the late ends ban the holder.
func TestEndOfRecall(t *testing.T) {
	claims, other := []Claim{{Dir: 7, Parts: Contents}}, Claim{Dir: 8, Parts: Listing}
	next := Holder{reader.Node, reader.Incarnation + 1}
	for name, c := range map[string]struct {
		end           func(h *harness, b Blocker)
		ended, banned bool
	}{
		"answer": {func(h *harness, _ Blocker) { h.must(Return{Holder: reader, Leases: claims}) }, true, false},
		"late answer": {func(h *harness, _ Blocker) {
			h.now += hlc.Timestamp(lateAnswer)
			h.must(Return{Holder: reader, AllLeases: true})
		}, true, true},
		"late answer that keeps a lease": {func(h *harness, _ Blocker) {
			h.now += hlc.Timestamp(lateAnswer)
			h.do(Return{Holder: reader, Leases: claims})
		}, false, true},
		"other answer": {func(h *harness, _ Blocker) { h.must(Return{Holder: reader, Leases: []Claim{other}}) }, false, false},
		"patience":     {func(h *harness, b Blocker) { h.intend(claims, b) }, false, false},
		"revocation":   {func(h *harness, b Blocker) { h.intend(claims, Blocker{b.Node, b.At, true}) }, true, true},
		"revocation for an earlier recall": {
			func(h *harness, b Blocker) { h.intend(claims, Blocker{b.Node, b.At - 1, true}) }, false, false,
		},
		"late restart": {func(h *harness, _ Blocker) {
			h.now += hlc.Timestamp(lateAnswer)
			h.must(Return{Holder: next})
		}, true, true},
		"restart":        {func(h *harness, _ Blocker) { h.must(Return{Holder: next}) }, true, false},
		"end":            {func(h *harness, _ Blocker) { h.must(EndHolding{reader}) }, true, false},
		"an earlier end": {func(h *harness, _ Blocker) { h.must(EndHolding{Holder{reader.Node, 1}}) }, false, false},
	} {
		h := newWithRoot(t)
		h.lease(reader, claims[0], other)
		c.end(h, h.intend(claims)[0])
		ended := len(h.intend(claims)) == 0
		h.must(EndHolding{reader})
		if kind, _ := h.do(Lease{Holder: next}); ended != c.ended || (kind == errs.Busy) != c.banned {
			t.Errorf("%s: the recall has ended: %v; the next lease: %v", name, ended, kind)
		}
	}
}

// T15: an intent keeps leases away, even after its mount has lost its own leases.
func TestIntentOutlastsRevocation(t *testing.T) {
	h, claims := newWithRoot(t), []Claim{{Dir: 7, Parts: Listing}}
	h.must(Intend{Holder: reader, Claims: []Claim{{Dir: 8, Parts: Contents}}})
	h.lease(reader, claims...)
	b := h.intend(claims)[0]
	h.intend(claims, Blocker{b.Node, b.At, true})
	if res := h.lease(writer, Claim{Dir: 8, Parts: AllParts}); res.Granted[0].Parts != AllParts&^Contents || !res.Retry {
		t.Errorf("the result is %+v", res)
	}
	if h.now += hlc.Timestamp(lateAnswer); h.lease(writer, Claim{Dir: 8, Parts: AllParts}).Retry {
		t.Error("a reader is told to wait for a mount that does not answer")
	}
	h.must(Intend{Holder: reader, Claims: []Claim{{Dir: 9, Parts: AllParts}}})
	if res := h.lease(writer, Claim{Dir: 9, Parts: AllParts}); len(res.Granted) > 0 {
		t.Errorf("the result is %+v", res)
	}
	h.now += hlc.Timestamp(abandonedAfter)
	if h.lease(writer, Claim{Dir: 9, Parts: AllParts}).Granted[0].Parts != AllParts&^Contents {
		t.Error("a dead mount must keep its intent on contents, and no other")
	}
}

// A holder that answers each recall just in time cannot go on like that.
func TestSlowAnswersAddUp(t *testing.T) {
	for delay, want := range map[time.Duration]ids.Ino{promptAnswer / 2: 50, lateAnswer / 2: 2, lateAnswer * 9 / 10: 1} {
		h, answered := newWithRoot(t), ids.Ino(0)
		for ; answered < 50; answered++ {
			claims := []Claim{{Dir: answered, Parts: Listing}}
			h.lease(reader, claims...)
			h.intend(claims)
			h.now += hlc.Timestamp(delay)
			if kind, _ := h.do(Return{Holder: reader, Leases: claims}); kind != errs.OK {
				break
			}
		}
		if answered != want {
			t.Errorf("the holder could answer %d recalls after %v each, want %d", answered, delay, want)
		}
	}
}

func TestLeaseLimit(t *testing.T) {
	h, claims := newWithRoot(t), make([]Claim, MaxLeases+1)
	for i := range claims {
		claims[i] = Claim{Dir: ids.Ino(i), Parts: Listing}
	}
	for batch := range slices.Chunk(claims, MaxClaims-1) {
		h.must(Lease{Holder: writer, Claims: batch})
	}
	if dirs := GetHolding(h.r(), writer.Node).Dirs; dirs != MaxLeases {
		t.Errorf("%d leases", dirs)
	}
	h.intend(claims[MaxLeases:])
	if h.must(EndHolding{writer}); LockDigest(h.r()) != LockDigest(newWithRoot(t).r()) {
		t.Error("records are left")
	}
}

// nestQuotas creates a chain of directories that each have a quota, and returns the innermost directory.
func (h *harness) nestQuotas(name string, depth int, limits Limits) ids.Ino {
	dir := ids.RootIno
	for range depth {
		dir = h.subdir(dir, name)
		h.must(SetQuota{Dir: dir, Limits: limits})
		inode, _ := Stat(h.r(), dir)
		h.must(Inherited{Quota: inode.Quota})
	}
	return dir
}

// T16: at any depth of quotas, the claims of an operation fit into an Intend. That Intend recalls the
// queues under all of the quotas, and keeps new queues from starting.
func TestClaimsUnderNestedQuotas(t *testing.T) {
	for _, depth := range []int{1, 4, 2 * maxIntendClaims} {
		h := newWithRoot(t)
		limits := Limits{Files: 1 << 30}
		a, b := h.nestQuotas("a", depth, limits), h.nestQuotas("b", depth, limits)
		h.subdir(a, "x")
		h.subdir(b, "y")
		outermost, _, _ := Lookup(h.r(), ids.RootIno, "a")
		beside := h.subdir(outermost, "beside")
		h.acquire(Acquire{Needed: []ids.Ino{beside}})
		claims := ClaimsOf(h.r(), Rename{OldParent: a, OldName: "x", NewParent: b, NewName: "y", Flags: RenameExchange})
		if len(h.intend(claims)) == 0 {
			t.Errorf("depth %d: the queue under the outermost quota is not recalled", depth)
		}
		h.must(Return{Holder: reader, Delegation: true})
		if granted := h.acquire(Acquire{Needed: []ids.Ino{h.subdir(b, "z")}}).Granted; len(granted) > 0 {
			t.Errorf("depth %d: a queue starts under the innermost quota", depth)
		}
	}
}

// T16: if more quotas are near their limits than an Intend has claims, the refusal still leads to a recall.
func TestConflictsUnderNestedQuotas(t *testing.T) {
	h := newWithRoot(t)
	dir := h.nestQuotas("a", 2*maxIntendClaims, Limits{Files: 3 * MaxQueued})
	h.acquire(Acquire{Needed: []ids.Ino{h.subdir(dir, "held")}})
	inode, _ := Stat(h.r(), dir)
	for id, quota := range Enclosing(h.r(), inode.Quota) {
		quota.Files = MaxQueued
		h.put(quotaKey(id), quota.encode())
	}
	create := WithAuthor(newFile(dir, "f").Encode(), ids.Author{Node: writer.Node})
	kind, body := h.apply(create)
	claims, err := DecodeConflicts(body)
	if kind != errs.Leased || err != nil || len(h.intend(claims)) == 0 {
		t.Fatalf("the refusal is %v, with the claims %v and the error %v", kind, claims, err)
	}
	h.must(Return{Holder: reader, Delegation: true})
	if kind, _ := h.apply(create); kind != errs.OK {
		t.Errorf("after the recall: %v", kind)
	}
}

// A request for an exclusive lease recalls no lease while another mount is changing the directory.
func TestAcquireSparesLeasesOfSharedDirectory(t *testing.T) {
	h := newWithRoot(t)
	changes := []Claim{{Dir: ids.RootIno, Parts: Listing}}
	h.lease(writer, Claim{Dir: ids.RootIno, Parts: Permissions})
	h.intend(changes)
	acquire := Acquire{Holder: reader, Begin: true, Needed: []ids.Ino{ids.RootIno}}
	h.must(acquire)
	if holding := GetHolding(h.r(), writer.Node); len(holding.Recalls) != 0 || holding.Asked == 0 {
		t.Errorf("with an intent, the other mount has %+v", holding)
	}
	h.must(Return{Holder: writer, Intents: changes, Answers: true})
	mkdir := Create{Parent: ids.RootIno, Name: "d", Mode: Directory.Mode()}
	h.apply(WithAuthor(mkdir.Encode(), ids.Author{Node: writer.Node}))
	h.must(acquire)
	if holding := GetHolding(h.r(), writer.Node); len(holding.Recalls) != 0 {
		t.Errorf("just after a change, the other mount has %+v", holding)
	}
	h.now += hlc.Timestamp(recentChange)
	h.must(acquire)
	if holding := GetHolding(h.r(), writer.Node); len(holding.Recalls) != 1 {
		t.Errorf("without an intent, the other mount has %+v", holding)
	}
}
