package contents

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
	"dfs/internal/leaf/tagged"
)

// ops has one operation of each kind with every field set.
var ops = []Op{
	Write{Ino: math.MaxUint64, Off: MaxSize, Quota: math.MaxUint64},
	Append{Ino: 2, Quota: 3},
	Truncate{Ino: 2, Size: 3},
	SetTimes{Ino: 2, Atime: Time{TimeAt, math.MinInt64}, Mtime: Time{Kind: TimeNow}, KeepCtime: true},
	Drop{Inos: []ids.Ino{2, 3}},
	PunchHole{Ino: 2, Off: 3, Len: 4},
	ZeroRange{Ino: 2, Off: 3, Len: 4, KeepSize: true},
	Allocate{Ino: 2, Off: 3, Len: 4, KeepSize: true},
	Clone{Src: 2, SrcOff: 3, Dst: 4, DstOff: 5, Len: 6, Quota: 7},
	Clone{Src: 2, Dst: 4, Len: 6, Quota: 7, From: Source{Shard: 8, At: 9, Checked: 10}},
	Prune{},
	Prune{Limit: StepLimit},
	Truncate{Ino: 2, Size: 3, Limit: StepLimit},
	Touch{Files: []Access{{Ino: 2, OldAtime: math.MinInt64, At: math.MaxInt64}, {Ino: 3, OldAtime: 5, At: 4}}},
	Closed{Inos: []ids.Ino{2, 3}},
	MarkLost{Inos: []ids.Ino{2, 3}},
	Fill{Ino: 2, Set: AtimeSet | MtimeSet, Atime: -3, Mtime: 4, Called: 5, Quota: 6},
	Charge{Quota: 5, Inos: []ids.Ino{2, 3}},
	Write{Ino: 2, Off: 3},
	Write{Ino: 2, Off: 3, Quota: 4, AloneUntil: 5},
	Write{Ino: 2, Off: 3, Quota: 4, AloneUntil: 5, Closes: true},
	WriteMany{Ino: 2, Parts: []Part{{Off: 3, Len: 4}}, Quota: 5, AloneUntil: 6},
	Defragment{Ino: 2, Off: MaxSize, Extents: MaxUnmap, AsOf: 5},
	WriteMany{Ino: 2, Parts: []Part{{Off: MaxSize, Len: 1}, {Off: 3, Len: MaxSize}}, Quota: 4},
	OpenChunk{Ino: 2, Shard: 3, Size: MaxChunk, Quota: 4},
	CopyChunks{Src: 2, Ranges: []ChunkRange{someRange}, To: FileRange{3, someRange}, From: Source{6, 4, 5}},
	Clone{Src: 2, Dst: 4, Len: 6, Quota: 7, From: Source{Shard: 8}, Copies: []ChunkCopy{{someRange, someRange}}},
	WriteChunk{Ino: 2, Chunk: someRange.Chunk, Off: 3},
	PunchChunks{Ranges: []FileRange{{2, someRange}}},
	PunchChunks{Ranges: []FileRange{{2, someRange}}, Ended: []hlc.Timestamp{10}},
	ForgetRanges{Ranges: []FileRange{{2, someRange}}},
	Unlinked{Files: []UnlinkedFile{{2, 3}}},
	Write{Ino: 2, Off: 3, Quota: 4, AloneUntil: 5, Closes: true, Attached: Attachment{someRange, 10}},
	WriteMany{Ino: 2, Parts: []Part{{Off: 3, Len: 9}}, Attached: Attachment{someRange, 10}},
	Append{Ino: 2, Quota: 3, Attached: Attachment{someRange, someRange.Chunk.Expires()}},
}

var someRange = ChunkRange{Chunk: Chunk{Shard: 6, Opened: 7}, Off: 8, Len: 9}

func TestOpsRoundTrip(t *testing.T) {
	seen := map[code]bool{}
	for _, op := range ops {
		b := op.Encode()
		seen[code(b[0])&^flagQuota] = true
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
	for c := range flagAuthor {
		if _, err := Decode([]byte{byte(c)}); !errors.Is(err, tagged.ErrUnknown) && !seen[c] {
			t.Errorf("opcode %d has no test case", c)
		}
	}
}

func TestDecodeRejectsOutOfRange(t *testing.T) {
	for _, op := range []Op{
		Write{Ino: 1, Off: -1}, Truncate{Ino: 1, Size: -1}, Prune{Limit: MaxPrune + 1},
		Truncate{Ino: 1, Limit: MaxUnmap + 1}, PunchHole{Ino: 1, Off: math.MinInt64, Len: 1},
		SetTimes{Ino: 1, Atime: Time{Kind: 3}}, Clone{Len: -5}, Drop{Inos: make([]ids.Ino, MaxBatch+1)},
		Defragment{Extents: MaxUnmap + 1}, Defragment{AsOf: -1}, Defragment{Off: -1}, Defragment{Extents: -1},
		Prune{Limit: -1}, MarkLost{Inos: make([]ids.Ino, MaxBatch+1)}, Charge{Inos: make([]ids.Ino, MaxBatch+1)},
		OpenChunk{Size: 1}, OpenChunk{Shard: 1}, OpenChunk{Shard: 1, Size: MaxChunk + 1},
		WriteChunk{Chunk: Chunk{Shard: 1}}, WriteChunk{Chunk: Chunk{Shard: 1, Opened: hlc.Latest}},
		Append{Attached: Attachment{someRange, someRange.Chunk.Expires() + 1}},
		Append{Attached: Attachment{ChunkRange{someRange.Chunk, 0, MaxAttachment + 1}, 1}},
		Append{Attached: Attachment{ChunkRange{someRange.Chunk, MaxChunk, 1}, 1}},
		PunchChunks{Ranges: []FileRange{{2, ChunkRange{someRange.Chunk, -1, 1}}}},
		ForgetRanges{Ranges: slices.Repeat([]FileRange{{2, someRange}}, MaxRanges+1)},
	} {
		if got, err := Decode(op.Encode()); errs.KindOf(err) != errs.Invalid {
			t.Errorf("%T: %+v, %v", op, got, err)
		}
	}
	huge := []byte{byte(codeDrop), 0xff, 0xff, 0xff, 0xff, 0x0f}
	if allocs := testing.AllocsPerRun(10, func() { Decode(huge) }); allocs > 5 {
		t.Errorf("an oversized length prefix caused %v allocations", allocs)
	}
}

// O6: records survive a round trip, and malformed ones are rejected.
func TestRecordsRoundTrip(t *testing.T) {
	for _, a := range []Attr{
		{},
		{Size: MaxSize, Bytes: MaxSize, Extents: math.MaxUint64, Generation: math.MaxUint32, Set: allSet},
		{First: true, Set: AtimeSet, Quota: math.MaxUint64},
		{Set: MtimeSet | CtimeSet, Quota: 5, Mtime: 1, Ctime: 9, Written: 8},
		{Set: MtimeSet | CtimeSet, Atime: math.MinInt64, Mtime: math.MaxInt64, Ctime: -1},
	} {
		b := a.Encode()
		if got, err := DecodeAttr(b); err != nil || got != a {
			t.Errorf("got %+v, %v; want %+v", got, err, a)
		}
		for i := range len(b) {
			if _, err := DecodeAttr(b[:i]); errs.KindOf(err) != errs.Corrupt {
				t.Errorf("O6: %d of %d bytes of %+v decode: %v", i, len(b), a, err)
			}
		}
	}
	e := Extent{Ino: 7, Generation: 8, FileOff: MaxSize - 5, Len: 5, LSN: math.MaxUint64, Off: 9}
	if got, err := DecodeExtent(e.Key(), e.Encode()); err != nil || got != e {
		t.Errorf("got %+v, %v; want %+v", got, err, e)
	}
	for _, bad := range []Extent{
		{FileOff: MaxSize - 5, Len: 6}, {Len: 0}, {Len: MaxExtent + 1}, {FileOff: -1, Len: 1}, {Len: 1, Off: -1},
	} {
		if got, err := DecodeExtent(bad.Key(), bad.Encode()); errs.KindOf(err) != errs.Corrupt {
			t.Errorf("O6: %+v decodes to %+v, %v", bad, got, err)
		}
	}
	if _, err := DecodeExtent(AttrKey(1), e.Encode()); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("O6: an extent with the key of attributes decodes: %v", err)
	}
}

// Only operations that change the contents update Attr.Written.
func TestWritten(t *testing.T) {
	h := newHarness(t)
	now := Time{Kind: TimeNow}
	for _, step := range []struct {
		op     Op
		writes bool
	}{
		{Write{Ino: 2}, true}, {SetTimes{Ino: 2, Mtime: now}, false},
		{SetTimes{Ino: 2, Mtime: Time{Kind: TimeAt, At: 5}}, false},
		{Truncate{Ino: 2, Size: 4}, false}, {Touch{Files: []Access{{Ino: 2, At: 6}}}, false},
		{Truncate{Ino: 2, Size: 3}, true},
		{SetTimes{Ino: 2, Atime: now, Mtime: now}, false}, {Allocate{Ino: 2, Len: 2}, false},
		{Allocate{Ino: 2, Len: 9}, true},
		{PunchHole{Ino: 2, Len: 1}, true}, {Append{Ino: 2}, true},
	} {
		before, _ := Stat(h.r(), 2)
		if kind, _ := h.apply(step.op.Encode(), []byte("data")); kind != errs.OK {
			t.Fatal(kind)
		}
		want := before.Written
		if step.writes {
			want = int64(h.now)
		}
		if a, _ := Stat(h.r(), 2); a.Written != want {
			t.Errorf("%T%+v: written at %d, want %d", step.op, step.op, a.Written, want)
		}
	}
}

// An operation marked by Begin sets Attr.First, and the next unmarked change clears it.
func TestBegin(t *testing.T) {
	h := newHarness(t)
	for i, step := range []struct {
		op    []byte
		first bool
	}{
		{Begin(Write{Ino: 2}.Encode()), true}, {Append{Ino: 2}.Encode(), false},
		{Begin(Truncate{Ino: 2, Size: 1}.Encode()), true},
		{Begin(SetTimes{Ino: 2, Atime: Time{Kind: TimeAt, At: 5}}.Encode()), true},
		{Touch{Files: []Access{{Ino: 2, OldAtime: 5, At: 6}}}.Encode(), false},
		{Begin(PunchHole{Ino: 2, Len: 1}.Encode()), true},
		{Closed{Inos: []ids.Ino{2}}.Encode(), true},
	} {
		if kind, _ := h.apply(step.op, []byte("data")); kind != errs.OK {
			t.Fatal(kind)
		}
		if a, ok := Stat(h.r(), 2); !ok || a.First != step.first {
			t.Errorf("after operation %d: %+v", i, a)
		}
	}
}

func TestMalformedResultsAreRejected(t *testing.T) {
	for _, b := range []string{"", "\xff", "\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", "\x05\x05"} {
		if n, err := DecodeOffset([]byte(b)); errs.KindOf(err) != errs.Corrupt {
			t.Errorf("offset %q: %d, %v", b, n, err)
		}
		if n, err := DecodeLength([]byte(b)); errs.KindOf(err) != errs.Corrupt {
			t.Errorf("length %q: %d, %v", b, n, err)
		}
		if more, err := DecodeMore([]byte(b)); errs.KindOf(err) != errs.Corrupt {
			t.Errorf("more %q: %v, %v", b, more, err)
		}
	}
}

func TestTimesMerge(t *testing.T) {
	a := Attr{Atime: 1, Mtime: 2, Ctime: 3}
	for set, want := range map[TimeMask][3]int64{
		0: {10, 20, 30}, AtimeSet: {1, 20, 30}, MtimeSet: {10, 2, 30}, CtimeSet: {10, 20, 30}, allSet: {1, 2, 30},
	} {
		a.Set = set
		if at, mt, ct := a.Times(10, 20, 30); [3]int64{at, mt, ct} != want {
			t.Errorf("set %b: %d %d %d, want %v", set, at, mt, ct, want)
		}
	}
	if _, _, ct := a.Times(0, 0, 2); a.Set == allSet && ct != 3 {
		t.Errorf("ctime %d, want the later one", ct)
	}
}

// Check detects violations of O2, O3 and O6.
func TestCheckDetectsCorruption(t *testing.T) {
	put := func(h *harness, key, value []byte) {
		h.now += 10
		tx := h.x.Begin()
		tx.Writer(shard, h.now).Put(key, value)
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	extent := func(e Extent) func(h *harness) {
		return func(h *harness) { put(h, e.Key(), e.Encode()) }
	}
	for name, corrupt := range map[string]func(h *harness){
		"O2: extents of file 2 overlap at 3":  extent(Extent{Ino: 2, FileOff: 3, Len: 1}),
		"O2: file 2 has size 5, but an exten": extent(Extent{Ino: 2, FileOff: 9, Len: 1}),
		"O3: file 2 has 5 bytes in 1 extents": extent(Extent{Ino: 2, FileOff: 9, Len: 1}),
		"O3: counters say": func(h *harness) {
			put(h, counterKey(), (&counters{bytes: 9}).encode())
		},
		"O3: 9 bytes charged to quota 7": func(h *harness) { put(h, quotaKey(7), []byte{9}) },
		"O3: no usage record for quota 8": func(h *harness) {
			put(h, AttrKey(2), (&Attr{Size: 5, Bytes: 5, Extents: 1, Quota: 8}).Encode())
		},
		"O6: extents of file 9":                    extent(Extent{Ino: 9, FileOff: 9, Len: 1}),
		"O6: the extents of file 2 at generation ": func(h *harness) { put(h, garbageKey(2, 0), nil) },
		"O6: file 2: ":                             func(h *harness) { put(h, AttrKey(2), nil) },
		"O6: malformed extent":                     func(h *harness) { put(h, ExtentKey(2, 0, 0), nil) },
	} {
		h := newHarness(t)
		h.must(Write{Ino: 2}, []byte("hello"))
		h.check()
		corrupt(h)
		var found []string
		Check(h.r(), func(problem string) { found = append(found, problem) })
		if !strings.Contains(strings.Join(found, "\n"), name) {
			t.Errorf("%q not found in %q", name, found)
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, op := range ops {
		f.Add(op.Encode())
		f.Add(WithAuthor(op.Encode(), ids.Author{Node: 1, UID: 2}))
		f.Add(WithReturned(WithAuthor(op.Encode(), ids.Author{Node: 1, UID: 2}), 3))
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
	a := Attr{Size: 5, Bytes: 5, Extents: 1, Set: MtimeSet, Mtime: 6}
	e := Extent{Ino: 2, FileOff: 3, Len: 4, LSN: 5, Off: 6}
	f.Add(e.Key(), e.Encode())
	f.Add(AttrKey(2), a.Encode())
	remote := Extent{Ino: 2, Len: 4, Chunk: someRange.Chunk}
	f.Add(remote.Key(), remote.Encode())
	f.Add(ExtentKey(2, someRange.Chunk.Generation(), 3), e.Encode())
	f.Fuzz(func(t *testing.T, k, v []byte) {
		if a, err := DecodeAttr(v); err == nil {
			if again, err := DecodeAttr(a.Encode()); err != nil || again != a {
				t.Fatalf("%+v became %+v, %v", a, again, err)
			}
		}
		if e, err := DecodeExtent(k, v); err == nil {
			if again, err := DecodeExtent(e.Key(), e.Encode()); err != nil || again != e {
				t.Fatalf("%+v became %+v, %v", e, again, err)
			}
		}
		decodeUnattached(k, v)
		DecodeOffset(v)
		DecodeMore(v)
	})
}

// FuzzApply applies an arbitrary operation and payload to a populated shard. Apply must not panic,
// break an invariant, or change the state when it fails (O5).
func FuzzApply(f *testing.F) {
	for _, op := range ops {
		f.Add(op.Encode(), []byte("data"))
	}
	f.Fuzz(func(t *testing.T, b, data []byte) {
		h := newHarness(t)
		h.must(Write{Ino: 1, Off: 10}, []byte("first"))
		h.must(Write{Ino: 1, Off: 20}, []byte("second"))
		h.must(Truncate{Ino: 2, Size: MaxSize}, nil)
		h.must(Write{Ino: 2, Off: MaxSize - 5}, []byte("last"))
		h.must(Clone{Src: 1, Dst: 3, Len: 100}, nil)
		h.must(WriteMany{Ino: 1, Parts: []Part{{5, 2}, {30, 2}}, Quota: 7}, []byte("many"))
		h.must(Write{Ino: 1, Off: 12, Attached: h.store(1, h.open(1, 20, 7), 2, "chunk")}, nil)
		before := Digest(h.r())
		kind, _ := h.apply(b, data)
		h.check()
		if kind != errs.OK && Digest(h.r()) != before {
			t.Fatalf("O5: %v changed the state", kind)
		}
	})
}
