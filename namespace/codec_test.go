package namespace

import (
	"errors"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/leaf/tagged"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
)

// ops has one operation of each kind with every field set.
var ops = []Op{
	Init{UID: 1, GID: math.MaxUint32},
	Create{Parent: 1, Name: "n", Mode: 0o120777, Umask: 0o22, UID: 5, GID: 6, Rdev: 7, Target: "t", Exclusive: true},
	Tmpfile{Parent: 1, Mode: 0o600, Umask: 0o22, UID: 5, GID: 6, Linkable: true},
	Create{Parent: 1, Name: "n", Mode: 0o100644, Shards: NewShardSet(9, []ids.Subgroup{1, 9})},
	Tmpfile{Parent: 1, Shards: NewShardSet(MaxShards, []ids.Subgroup{MaxShards})},
	Link{Ino: math.MaxUint64, Parent: 3, Name: "l"},
	Lease{Holder{1, 2}, []Claim{{3, AllParts, 4}}, true},
	Intend{Holder{1, 2}, []Claim{{3, Contents, 4}}, []Blocker{{5, 6, true}}},
	Return{Holder{1, 2}, []Claim{{3, Paths, 4}}, []Claim{{5, Listing, 6}}, true, true, true, []ids.Ino{7}},
	Share{
		Holder: Holder{1, 2}, Seq: 3, Reset: true, Pausing: true, Stalled: true, Keep: []Grant{{FileRef{4, 5}, Uses}},
		Answers:  []FileRecall{{1, 6, 7, Grant{FileRef{4, 5}, MayBuffer}}},
		Overdue:  []FileRecall{{6, 1, 8, Grant{FileRef{4, 9}, Caches}}},
		Requests: []FileRequest{{FileRef{4, 9}, UsesFile, CachesPages, true, false}},
	},
	Acquire{Holder{1, 2}, true, 3, []ids.Ino{4}, []ids.Ino{5, 6}, MaxReserved},
	Batch{Holder{1, 2}, 3, []Step{{Unlink{1, "u"}.Encode(), 9, 5, true, true}, {Op: Rmdir{1, "d"}.Encode(), Called: 8}}, 35},
	EndHolding{Holder{1, 2}},
	Unlink{Parent: 1, Name: "u"},
	Rmdir{Parent: 1, Name: "d"},
	Rename{OldParent: 1, OldName: "a", NewParent: 2, NewName: "b", Flags: RenameExchange, UID: 5, GID: 6},
	SetAttr{Ino: 1, Valid: attrAll, Mode: 0o777, UID: 5, GID: 6, Atime: math.MinInt64, Mtime: -1, Ctime: math.MaxInt64},
	SetXattr{Ino: 1, Name: "user.a", Value: []byte{0, 1}, Flags: XattrReplace},
	RemoveXattr{Ino: 1, Name: "user.a"},
	SetFlags{Ino: 1, Flags: KnownFlags},
	Touch{Inodes: []Access{{Ino: 1, OldAtime: math.MinInt64, At: math.MaxInt64}, {Ino: 2, OldAtime: 5, At: 4}}},
	Announce{Orphans: 7},
	Waive{Node: 1, Before: hlc.Latest, Keep: []ids.Ino{3, 5}, Free: []ids.Ino{4}},
	Reap{Members: []ids.NodeID{1, 2}, Absent: []ids.NodeID{3}, Inos: []ids.Ino{3, 4, 5}},
	Reap{Inos: []ids.Ino{5, 5}},
	Dropped{Inos: []ids.Ino{3, 4}},
	locks.SetLock{
		Ino: 5, Wait: true, Ticket: 8, Detect: true,
		Lock: locks.Lock{Owner: locks.Owner{Node: 1, Incarnation: 2, ID: math.MaxUint64}, Exclusive: true, Start: 3,
			End: locks.MaxEnd, PID: 6},
	},
	locks.Unlock{Ino: 5, Owner: locks.Owner{Node: 1, Incarnation: math.MaxUint32, ID: 3}, Flock: true, End: locks.MaxEnd},
	locks.TestLock{Ino: 5, Lock: locks.Lock{Owner: locks.Owner{Node: 1, Incarnation: 2, ID: 3}, Start: 4, End: 5, PID: 6}},
	locks.LockNote{Kind: locks.NoteSettled, Ino: 5, From: 1, To: 2, Ticket: 9},
	locks.CancelLock{Ino: 5, Owner: locks.Owner{Node: 1, Incarnation: 2, ID: 3}, Ticket: 9},
	locks.ReleaseNode{Node: 1, Incarnation: 2},
	retain.SetPolicy{Policy: retention.Policy{All: retention.Forever,
		Thin: []retention.Tier{{Every: 1, For: 2}, {Every: 1 << 40, For: 1 << 50}}}},
	retain.Thin{Now: 1 << 60},
	retain.SetPins{Node: 3, Pins: retention.Pins{{At: 5, All: true}, {At: 6, Inos: []ids.Ino{2, 1 << 40}},
		{At: 7}}, Only: true},
	retain.Missed{Since: 1 << 60, Until: 1 << 61},
	retain.SetScope{At: 20, Path: []retain.ScopeStep{{Dir: 1, Child: 2, Name: "d"}},
		Blocks: []retain.ScopeBlock{{Number: 1 << 40, Members: []byte{0, 2, 15, 255}}}, Total: 2},
	retain.DropScope{At: 20},
	retain.Snapshot{Dir: 2, Name: "before"},
	retain.RemoveSnapshot{Dir: 1, Name: "before"},
	retain.RenameSnapshot{Dir: 1, OldName: "before", NewName: "after"},
	SetQuota{Dir: 1, Limits: Limits{History: retain.Unlimited}},
	retain.Purge{PurgeRequest: retain.PurgeRequest{ID: 9, Origin: 2, UID: 1, Path: "a/key", Total: 2},
		Files: []retain.PurgedFile{{Ino: 2, Before: 30}, {Ino: 3, Before: hlc.Latest}}},
	retain.Purge{PurgeRequest: retain.PurgeRequest{ID: 10, Path: "a", Spared: 1},
		Files: []retain.PurgedFile{{Ino: 2, Before: 30, Partly: true}}},
	retain.ReportErasure{Node: 2, Purges: 7, Nodes: []ids.NodeID{1, 2}},
	SetExcluded{Dir: 2, Excluded: true},
	retain.SetKeep{Dir: 1, UID: 1000, Keep: retention.Forever, Remove: true},
	retain.Expire{Cutoff: 30,
		Inodes: []retain.InodeHorizon{{Ino: 1, Horizon: retain.Horizon{Before: 20, Stable: 10}}, {Ino: 2, Horizon: retain.Erased}}},
	retain.SetBudget{Bytes: 1 << 30},
	retain.Refuse{Producer: retain.Producer{UID: 1000}, Refused: true},
	retain.Trim{Producer: retain.Producer{Quota: 7}, Bytes: 9, Cutoff: 30,
		Inodes: []retain.InodeHorizon{{Ino: 1, Horizon: retain.Horizon{Before: 20, Stable: 10}}, {Ino: 2, Horizon: retain.Erased}}},
	SetQuota{Dir: 1, Limits: Limits{Bytes: math.MaxUint64, Files: 5}},
	Inherit{Dir: 1, After: "a"},
	Inherited{Quota: math.MaxUint64},
}

func TestOpsRoundTrip(t *testing.T) {
	seen := map[opcode.Code]bool{}
	for _, op := range ops {
		b := op.Encode()
		seen[opcode.Of(b)] = true
		got, err := Decode(b)
		if err != nil || !reflect.DeepEqual(got, op) {
			t.Errorf("%T: got %+v, %v; want %+v", op, got, err, op)
		}
		for n := range len(b) {
			if got, err := Decode(b[:n]); errs.KindOf(err) != errs.Invalid {
				t.Errorf("%T truncated to %d of %d bytes: %+v, %v", op, n, len(b), got, err)
			}
		}
		if _, err := Decode(append(b[:len(b):len(b)], 0)); errs.KindOf(err) != errs.Invalid {
			t.Errorf("%T with a trailing byte: %v", op, err)
		}
	}
	for c := opcode.Init; c < math.MaxUint8; c++ {
		if _, err := Decode([]byte{byte(c)}); !errors.Is(err, tagged.ErrUnknown) && !seen[c] {
			t.Errorf("opcode %d has no test case", c)
		}
	}
}

// A client can send any values in a tagged operation.
func TestFieldsOutOfRange(t *testing.T) {
	block := retain.ScopeBlock{Members: []byte{0, 1}}
	var mostPinned []ids.Ino
	for i := range ids.Ino(retain.MaxPinned) {
		mostPinned = append(mostPinned, i+1)
	}
	for i, op := range []Op{
		retain.SetPolicy{Policy: retention.Policy{Thin: make([]retention.Tier, retention.MaxTiers+1)}},
		retain.Snapshot{Attr: retain.SnapshotAttr{UID: 1}},
		retain.Snapshot{Attr: retain.SnapshotAttr{Mode: Regular.Mode()}},
		retain.Trim{Cutoff: -1},
		retain.Trim{Inodes: []retain.InodeHorizon{{Horizon: retain.Horizon{Before: -1}}}},
		retain.Trim{Inodes: []retain.InodeHorizon{{Horizon: retain.Horizon{Stable: -1}}}},
		retain.Expire{Inodes: make([]retain.InodeHorizon, retain.MaxTrim+1)},
		retain.SetKeep{Keep: -1},
		retain.Purge{PurgeRequest: retain.PurgeRequest{Path: strings.Repeat("p", retain.MaxPurgePath+1)}},
		retain.Purge{Files: make([]retain.PurgedFile, retain.MaxPurge+1)},
		retain.Purge{Files: []retain.PurgedFile{{Before: -1}}},
		retain.ReportErasure{Nodes: make([]ids.NodeID, MaxMembers+1)},
		retain.SetScope{At: -1},
		retain.SetScope{Path: make([]retain.ScopeStep, retain.MaxSnapshotPath+1)},
		retain.SetScope{Path: []retain.ScopeStep{{Name: strings.Repeat("n", MaxName+1)}}},
		retain.SetScope{Blocks: slices.Repeat([]retain.ScopeBlock{block}, 65)},
		retain.SetScope{Blocks: []retain.ScopeBlock{{}}},
		retain.SetScope{Blocks: []retain.ScopeBlock{{Members: make([]byte, 513)}}},
		retain.DropScope{At: -1},
		retain.SetPins{Pins: retention.Pins{{All: true}}},
		retain.SetPins{Pins: retention.Pins{{At: 1, All: true, Inos: []ids.Ino{2}}}},
		retain.SetPins{Pins: retention.Pins{{At: 1, Inos: []ids.Ino{3, 2}}}},
		retain.SetPins{Pins: slices.Repeat(retention.Pins{{At: 1}}, retain.MaxPins+1)},
		retain.SetPins{Pins: retention.Pins{{At: 1, Inos: mostPinned}, {At: 2, Inos: []ids.Ino{2}}}},
		EndHolding{Holder{Node: 1}},
		EndHolding{Holder{Incarnation: 1}},
	} {
		if _, err := Decode(op.Encode()); !errors.Is(err, opcode.ErrMalformed) {
			t.Errorf("case %d, %T: %v", i, op, err)
		}
	}
	for _, c := range []opcode.Code{opcode.Snapshot, opcode.RenameSnapshot, opcode.RemoveSnapshot} {
		if _, err := Decode(opcode.Encode(c, struct{}{})); !errors.Is(err, opcode.ErrMalformed) {
			t.Errorf("opcode %d without a directory: %v", c, err)
		}
	}
}

// A replica can tell an operation of a later version from a malformed one.
func TestUnknownOperations(t *testing.T) {
	for _, b := range [][]byte{{200}, opcode.Encode(opcode.Thin, map[int]int{1: 5, 20: 1})} {
		_, err := Decode(b)
		if !errors.Is(err, tagged.ErrUnknown) || errs.KindOf(err) != errs.Invalid {
			t.Errorf("%x: %v", b, err)
		}
	}
}

// A length prefix that exceeds the input must not cause large allocations.
func TestLengthsDoNotAllocate(t *testing.T) {
	huge := []byte{0xff, 0xff, 0xff, 0xff, 0x0f}
	for _, b := range [][]byte{
		append([]byte{byte(opcode.Dropped)}, huge...),
		append([]byte{byte(opcode.Dropped)}, 0x80, 0x20), // a count of 4096 with no elements
		append([]byte{byte(opcode.Waive), 1, 1}, huge...),
		append([]byte{byte(opcode.Reap)}, huge...),
		append([]byte{byte(opcode.Unlink), 1}, huge...),
	} {
		if allocs := testing.AllocsPerRun(10, func() { Decode(b) }); allocs > 5 {
			t.Errorf("%x: %v allocations", b, allocs)
		}
	}
}

// T6: inodes survive a round trip, and malformed records are rejected.
func TestInodeRoundTrip(t *testing.T) {
	for _, n := range []Inode{
		{Mode: 0o100644, UID: math.MaxUint32, GID: 1, Nlink: 2, XattrBytes: 9, Linkable: true, Quota: math.MaxUint64},
		{Mode: 0o41777, Nlink: math.MaxUint32, Parent: math.MaxUint64, Entries: math.MaxUint64},
		{Mode: 0o120777, Target: strings.Repeat("t", MaxTarget)},
		{Mode: 0o120777, Target: "t", Parent: 7},
		{Mode: 0o20600, Rdev: math.MaxUint32},
		{Mode: 0o60600, Btime: 5, Atime: math.MinInt64, Mtime: math.MaxInt64, Ctime: -1},
		{Mode: 0o10600, Btime: math.MinInt64, Atime: math.MaxInt64},
	} {
		b := n.Encode()
		if got, err := DecodeInode(b); err != nil || got != n {
			t.Errorf("got %+v, %v; want %+v", got, err, n)
		}
		for i := range len(b) {
			if _, err := DecodeInode(b[:i]); errs.KindOf(err) != errs.Corrupt {
				t.Errorf("T6: %d of %d bytes of %+v decode: %v", i, len(b), n, err)
			}
		}
	}
	for _, b := range []string{"", "\x02\x00", "\x01\x02", "\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"} {
		if n, err := DecodeInode([]byte(b)); err == nil {
			t.Errorf("T6: %q decodes to %+v", b, n)
		}
	}
}

func TestMalformedResultsAreRejected(t *testing.T) {
	for name, decode := range map[string]func([]byte) error{
		"inode":   func(b []byte) error { _, err := DecodeInodeResult(b); return err },
		"create":  func(b []byte) error { _, err := DecodeCreateResult(b); return err },
		"unlink":  func(b []byte) error { _, err := DecodeUnlinkResult(b); return err },
		"rename":  func(b []byte) error { _, err := DecodeRenameResult(b); return err },
		"reap":    func(b []byte) error { _, err := DecodeReapResult(b); return err },
		"dirent":  func(b []byte) error { _, _, err := DecodeDirent(b); return err },
		"orphan":  func(b []byte) error { _, err := decodeOrphan(b); return err },
		"quota":   func(b []byte) error { _, err := decodeQuota(b); return err },
		"inherit": func(b []byte) error { _, err := DecodeNext(b); return err },
	} {
		for _, b := range []string{
			"", "\x01", "\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff", "\x00\xff\xff\xff\x0f",
			"\x01\x09\x03\x04\x05\x06",
		} {
			if err := decode([]byte(b)); errs.KindOf(err) != errs.Corrupt {
				t.Errorf("%s result %q: %v", name, b, err)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, op := range ops {
		f.Add(op.Encode())
		f.Add(WithAuthor(op.Encode(), ids.Author{Node: 1, UID: 2}))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		op, err := Decode(b)
		if err != nil {
			return
		}
		again, err := Decode(op.Encode())
		if err != nil || !reflect.DeepEqual(op, again) {
			t.Fatalf("%+v became %+v, %v", op, again, err)
		}
	})
}

// FuzzRecords fuzzes the record and result decoders.
func FuzzRecords(f *testing.F) {
	f.Add((&Inode{Mode: 0o40755, Nlink: 2, Parent: 1}).Encode())
	f.Add(encodeDirent(5, Regular))
	f.Add(acl{{tagUserObj, 7, 0}, {tagGroupObj, 5, 0}, {tagOther, 0, 0}}.encode())
	f.Add(ReapResult{Files: []ids.Ino{1}}.encode())
	f.Add(Orphan{Since: 5, KeptBy: []ids.NodeID{1}, Dir: 1}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if n, err := DecodeInode(b); err == nil {
			if again, err := DecodeInode(n.Encode()); err != nil || again != n {
				t.Fatalf("%+v became %+v, %v", n, again, err)
			}
		}
		if a, ok := parseACL(b); ok && len(a) > 0 {
			a.chmod(0o751)
			if perm, _ := a.bits(); perm != 0o751 {
				t.Fatalf("ACL %v has bits %o, want 751", a, perm)
			}
		}
		DecodeDirent(b)
		decodeOrphan(b)
		decodeQuota(b)
		DecodeNext(b)
		DecodeInodeResult(b)
		DecodeCreateResult(b)
		DecodeUnlinkResult(b)
		DecodeRenameResult(b)
		DecodeReapResult(b)
		DecodeLeaseResult(b)
		DecodeAcquireResult(b)
		DecodeShareResult(b)
		DecodeStop(b)
		DecodeBlockers(b)
		DecodeConflicts(b)
	})
}

// FuzzApply applies arbitrary bytes to a populated namespace. Apply must not panic, break an
// invariant, or change the state when it fails (T5).
func FuzzApply(f *testing.F) {
	for _, op := range ops {
		f.Add(op.Encode())
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		h := newWithRoot(t)
		h.create(Create{Parent: 1, Name: "a", Mode: 0o100644})              // inode 2
		h.create(Create{Parent: 1, Name: "b", Mode: 0o42755})               // inode 3
		h.create(Create{Parent: 3, Name: "c", Mode: 0o40755})               // inode 4
		h.create(Create{Parent: 3, Name: "d", Mode: 0o100644})              // inode 5
		h.create(Create{Parent: 4, Name: "l", Mode: 0o120777, Target: "x"}) // inode 6
		h.must(Link{Ino: 2, Parent: 4, Name: "a"})
		h.must(SetXattr{Ino: 2, Name: "user.a", Value: []byte("1")})
		h.must(SetXattr{Ino: 3, Name: ACLDefault, Value: xattrValue("acl:u7,g5,o0")})
		h.must(Unlink{Parent: 3, Name: "d"})               // orphans inode 5
		h.must(SetQuota{Dir: 3, Limits: Limits{Files: 3}}) // quota 7
		h.must(retain.Snapshot{Name: "s"})
		before := dump(h.r())
		kind, _ := h.apply(b)
		h.check()
		if after := dump(h.r()); kind != errs.OK && after != before {
			t.Fatalf("T5: %v:\n%s\nbefore:\n%s", kind, after, before)
		}
	})
}
