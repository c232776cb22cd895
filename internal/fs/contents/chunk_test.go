package contents

import (
	"bytes"
	"cmp"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// In these tests the only shard has both the files and their chunks.

func (h *harness) open(ino ids.Ino, size int64, quota ids.Quota) Chunk {
	h.must(OpenChunk{Ino: ino, Shard: shard, Size: size, Quota: quota}, nil)
	return Chunk{Shard: shard, Opened: h.now}
}

// store writes data into a chunk, and returns its Attachment.
func (h *harness) store(ino ids.Ino, chunk Chunk, off int64, data string) Attachment {
	h.must(WriteChunk{Ino: ino, Chunk: chunk, Off: off}, []byte(data))
	return Attachment{ChunkRange{chunk, off, int64(len(data))}, chunk.Expires()}
}

func (h *harness) serve(r index.Reader, q Request, length int64) ([]byte, error) {
	q, err := DecodeRequest(q.Encode())
	if err != nil {
		h.t.Fatal(err)
	}
	p := bytes.Repeat([]byte{'?'}, int(length))
	n, err := q.Serve(r, p, func(ranges []DataRange) error {
		for _, r := range ranges {
			copy(r.P, h.log[r.LSN][r.Off:])
		}
		return nil
	})
	return p[:n], err
}

// readStriped reads a file with the requests that a mount makes.
func (h *harness) readStriped(r index.Reader, ino ids.Ino) (all []byte, _ error) {
	for off := int64(0); off < MaxSize; {
		b, err := h.serve(r, Request{Kind: ForLayout, Ino: ino, Off: off, Len: 100}, MaxLayout)
		layout, malformed := DecodeLayout(b)
		if err := cmp.Or(err, malformed); err != nil {
			return nil, err
		}
		part, err := h.serve(r, Request{Kind: ForLocal, Ino: ino, Off: off, Ctime: layout.Ctime}, min(layout.To, layout.Size)-off)
		for _, p := range layout.Remote {
			data, failure := h.serve(r, Request{Kind: ForChunks, Ino: ino, Ranges: []ChunkRange{p.ChunkRange}}, p.Len)
			copy(part[p.FileOff-off:], data)
			err = cmp.Or(err, failure)
		}
		if err != nil {
			return nil, err
		}
		all = append(all, part...)
		off = layout.To
	}
	return all, nil
}

func (h *harness) unattached() (ranges []FileRange) {
	Unattached(h.r(), 0, math.MaxUint64, func(u UnattachedRange) bool {
		ranges = append(ranges, u.FileRange)
		return true
	})
	return ranges
}

// collect lets all chunks expire, and frees their unattached ranges.
func (h *harness) collect() {
	h.now += hlc.Timestamp(ChunkTerm)
	for HasGarbage(h.r()) {
		h.must(Prune{Limit: 7}, nil)
	}
	for batch := range slices.Chunk(h.unattached(), MaxRanges) {
		h.punch(h.withEndTimes(batch))
		h.must(ForgetRanges{batch}, nil)
	}
}

// withEndTimes returns the operation that a collector makes for some unattached ranges.
func (h *harness) withEndTimes(ranges []FileRange) PunchChunks {
	op := PunchChunks{Ranges: ranges}
	for i := 0; i < len(ranges) && h.format >= dataformat.EndTimes; i++ {
		u, _ := findUnattached(h.r(), ranges[i])
		op.Ended = append(op.Ended, min(cmp.Or(u.Ended, h.now), EndOfNames(h.x, shard, u.Ino)))
	}
	return op
}

// punch repeats an operation until it has finished.
func (h *harness) punch(op PunchChunks) {
	for len(op.Ranges) > 0 {
		finished, _ := DecodeLength(h.must(op, nil))
		op.Ranges = op.Ranges[finished:]
		op.Ended = op.Ended[min(int(finished), len(op.Ended)):]
	}
}

// copies does what a mount does before it clones a file with remote extents.
func (h *harness) copies(src, dst ids.Ino) (copies []ChunkCopy) {
	var ranges []ChunkRange
	RemoteRanges(h.r(), src, func(r ChunkRange) bool {
		ranges = append(ranges, r)
		return true
	})
	slices.SortFunc(ranges, ChunkRange.Compare)
	for _, r := range ranges {
		to := ChunkRange{Chunk: h.open(dst, r.Len, 7), Len: r.Len}
		h.must(CopyChunks{Src: src, Ranges: []ChunkRange{r}, To: FileRange{dst, to}}, nil)
		copies = append(copies, ChunkCopy{r, to})
	}
	return copies
}

func (h *harness) clone(op Clone) (errs.Kind, []byte) {
	op.From.Shard = shard
	h.now += 10
	tx := h.x.Begin()
	w := tx.Writer(shard, h.now)
	kind, body := ApplyFrom(h.format, h.withinFootprint(w, op.Encode()), h.now, op.Encode(), w)
	if err := tx.Commit(); err != nil {
		h.t.Fatal(err)
	}
	return kind, body
}

// O3, O4, O10: files whose writes go through chunks read like plain files, now and in the past. Once the
// unattached ranges are freed, the shard stores exactly the bytes of its files.
func TestRandomChunks(t *testing.T) {
	for seed := range uint64(20) {
		testRandomChunks(t, rand.New(rand.NewPCG(seed, 0)))
	}
}

func testRandomChunks(t *testing.T, rng *rand.Rand) {
	h := newHarness(t)
	files := map[ids.Ino][]byte{}
	put := func(ino ids.Ino, off int64, data []byte) {
		grown := append(bytes.Clone(files[ino]), make([]byte, max(0, int(off)+len(data)-len(files[ino])))...)
		copy(grown[off:], data)
		files[ino] = grown
	}
	type version struct {
		at   hlc.Timestamp
		ino  ids.Ino
		data []byte
	}
	var history []version
	for range 150 {
		ino := ids.Ino(2 + rng.IntN(2))
		off := rng.Int64N(400)
		data := bytes.Repeat([]byte{byte(1 + rng.IntN(255))}, 2+rng.IntN(60))
		switch n := rng.IntN(40); {
		case n < 3:
			h.must(Write{Ino: ino, Off: off, Quota: 7}, data)
			put(ino, off, data)
		case n < 26:
			skipped := rng.Int64N(3)
			a := h.store(ino, h.open(ino, skipped+int64(len(data))+rng.Int64N(3), 7), skipped, string(data))
			switch rng.IntN(3) {
			case 0:
				h.must(Append{Ino: ino, Quota: 7, Attached: a}, nil)
				put(ino, int64(len(files[ino])), data)
			case 1:
				h.must(WriteMany{Ino: ino, Parts: []Part{{off + 1, a.Len - 1}, {off / 2, 1}}, Quota: 7, Attached: a}, nil)
				put(ino, off+1, data[1:])
				put(ino, off/2, data[:1])
			default:
				h.must(Write{Ino: ino, Off: off, Quota: 7, Attached: a}, nil)
				put(ino, off, data)
			}
		case n < 28:
			h.must(Truncate{Ino: ino, Size: off * int64(n%2)}, nil)
			put(ino, off, nil)
			files[ino] = files[ino][:off*int64(n%2)]
		case n < 31:
			h.must(ZeroRange{Ino: ino, Off: off, Len: int64(len(data))}, nil)
			put(ino, off, make([]byte, len(data)))
		case n < 35 && int64(len(files[5-ino])) > off:
			src := 5 - ino
			if kind, _ := h.clone(Clone{Src: src, SrcOff: off, Dst: ino, DstOff: 9, Len: 300, Quota: 7, Copies: h.copies(src, ino)}); kind != errs.OK {
				t.Fatal(kind)
			}
			put(ino, 9, files[src][off:min(int(off)+300, len(files[src]))])
		case n < 37:
			h.collect()
		}
		h.check()
		history = append(history, version{h.now, ino, files[ino]})
	}
	h.collect()
	first, _ := Stat(h.r(), 2)
	second, _ := Stat(h.r(), 3)
	if want := first.Bytes + second.Bytes; Usage(h.r()) != want || Charged(h.r(), 7) != want || Reserved(h.r(), 7) != 0 {
		t.Errorf("the files have %d bytes, but %d are stored, %d charged and %d reserved",
			want, Usage(h.r()), Charged(h.r(), 7), Reserved(h.r(), 7))
	}
	h.must(Drop{Inos: []ids.Ino{2, 3}}, nil)
	h.collect()
	h.r().Scan([]byte{0}, []byte{0xff}, func(k, _ []byte) bool {
		if k[0] != tableCounter && k[0] != tableDating {
			t.Errorf("the row %q outlives the files", k)
		}
		return true
	})
	for _, v := range history {
		if got, err := h.readStriped(HistoricalReader(h.x, shard, v.at), v.ino); err != nil || !bytes.Equal(got, v.data) {
			t.Fatalf("file %d at %d is %q, %v; want %q", v.ino, v.at, got, err, v.data)
		}
	}
}

// O5, O10: no byte of a chunk is written twice, attached twice, or changed after the chunk's term.
func TestChunkRefusals(t *testing.T) {
	h := newHarness(t)
	chunk := h.open(2, 10, 0)
	attached := h.store(2, chunk, 0, "abc")
	spare := h.store(2, chunk, 3, "def")
	h.must(Append{Ino: 2, Attached: attached}, nil)
	other := h.open(3, 10, 0)
	refuses := func(what string, want errs.Kind, do func() (errs.Kind, []byte)) {
		t.Helper()
		before := Digest(h.r())
		if kind, _ := do(); kind != want || Digest(h.r()) != before {
			t.Errorf("%s: got %v, want %v and no change", what, kind, want)
		}
	}
	op := func(op Op, data string) func() (errs.Kind, []byte) {
		return func() (errs.Kind, []byte) { return h.do(op, []byte(data)) }
	}
	clone := func(copies ...ChunkCopy) func() (errs.Kind, []byte) {
		return func() (errs.Kind, []byte) { return h.clone(Clone{Src: 2, Dst: 3, Len: 100, Copies: copies}) }
	}
	refuses("a second write", errs.Exists, op(WriteChunk{Ino: 2, Chunk: chunk, Off: 5}, "xx"))
	refuses("a second attachment", errs.IO, op(Append{Ino: 2, Attached: attached}, ""))
	refuses("the chunk of another file", errs.IO, op(Append{Ino: 3, Attached: spare}, ""))
	refuses("a range beyond the chunk", errs.IO, op(Append{Ino: 2, Attached: Attachment{ChunkRange{chunk, 9, 2}, chunk.Expires()}}, ""))
	refuses("an attachment with data", errs.Invalid, op(Append{Ino: 2, Attached: spare}, "def"))
	refuses("an earlier deadline", errs.Expired, op(Append{Ino: 2, Attached: Attachment{spare.ChunkRange, h.now}}, ""))
	refuses("a write that fails", errs.TooLarge, op(Write{Ino: 2, Off: MaxSize, Attached: spare}, ""))
	refuses("a copy of unwritten bytes", errs.Lost,
		op(CopyChunks{Src: 2, Ranges: []ChunkRange{{chunk, 5, 2}}, To: FileRange{3, ChunkRange{other, 0, 2}}}, ""))
	refuses("a clone without copies", errs.CrossDevice, clone())
	refuses("a clone into the source's chunk", errs.CrossDevice, clone(ChunkCopy{attached.ChunkRange, spare.ChunkRange}))
	h.must(Append{Ino: 2, Attached: spare}, nil)
	to := ChunkRange{other, 0, 3}
	refuses("a clone that uses a range twice", errs.CrossDevice, clone(ChunkCopy{attached.ChunkRange, to}, ChunkCopy{spare.ChunkRange, to}))
	refuses("a defragmentation", errs.Stale, op(Defragment{Ino: 2, Extents: 2, AsOf: h.now}, "abcdef"))

	h.must(Truncate{Ino: 2}, nil)
	refuses("an attachment of a detached range", errs.IO, op(Append{Ino: 2, Attached: attached}, ""))
	h.punch(PunchChunks{Ranges: []FileRange{{2, attached.ChunkRange}}})
	refuses("a write to a punched range", errs.Expired, op(WriteChunk{Ino: 2, Chunk: chunk, Off: 1}, "x"))
	last := h.store(2, h.open(2, 3, 0), 0, "abc")
	h.must(Append{Ino: 2, Attached: last}, nil)

	h.now += hlc.Timestamp(ChunkTerm)
	refuses("a late write", errs.Expired, op(WriteChunk{Ino: 2, Chunk: chunk, Off: 6}, "x"))
	refuses("a late attachment", errs.Expired, op(Append{Ino: 2, Attached: Attachment{ChunkRange{chunk, 6, 1}, chunk.Expires()}}, ""))
	refuses("a late clone", errs.CrossDevice, clone(ChunkCopy{last.ChunkRange, to}))
}

// A read never takes the bytes of a chunk for a hole, whether they are elsewhere or missing.
func TestRemoteBytesAreNoHole(t *testing.T) {
	h := newHarness(t)
	chunk := h.open(2, 10, 0)
	h.must(Write{Ino: 2, Off: 5, Attached: Attachment{ChunkRange{chunk, 0, 3}, chunk.Expires()}}, nil)
	if _, err := h.serve(h.r(), Request{Ino: 2}, 6); err != ErrRemote {
		t.Errorf("a plain read returns %v", err)
	}
	if _, err := h.readStriped(h.r(), 2); err != ErrMissing {
		t.Errorf("a read of the chunk returns %v", err)
	}
	if _, err := h.serve(h.r(), Request{Kind: ForLocal, Ino: 2, Ctime: int64(h.now) - 1}, 6); errs.KindOf(err) != errs.Stale {
		t.Errorf("a read by an outdated layout returns %v", err)
	}
	if at, _ := SeekData(h.r(), 2, 0); at != 5 {
		t.Errorf("the data begins at %d", at)
	}
}

// The work for a layout is bounded, even if the request covers all of a file without remote extents.
func TestLayoutIsBounded(t *testing.T) {
	h := newHarness(t)
	for i := range int64(layoutPieces) {
		h.must(Write{Ino: 2, Off: 2 * i}, []byte("x"))
	}
	b, err := h.serve(h.r(), Request{Kind: ForLayout, Ino: 2, Len: MaxSize}, MaxLayout)
	if layout, _ := DecodeLayout(b); err != nil || layout.To != layoutPieces {
		t.Errorf("the layout ends at %d, %v; want %d", layout.To, err, layoutPieces)
	}
}

// The work of a punch is bounded, and the deletion of a file leaves one range for each chunk.
func TestPunchInSteps(t *testing.T) {
	h := newHarness(t)
	const size = 2*StepLimit + 1
	chunk := h.open(2, size, 0)
	for off := range int64(size) {
		h.must(Append{Ino: 2, Attached: h.store(2, chunk, off, "x")}, nil)
	}
	h.must(Drop{Inos: []ids.Ino{2}}, nil)
	h.must(Prune{Limit: 100}, nil)
	h.must(Prune{}, nil)
	ranges := h.unattached()
	if want := []FileRange{{2, ChunkRange{chunk, 0, size}}}; !reflect.DeepEqual(ranges, want) {
		t.Fatalf("the unattached ranges are %v", ranges)
	}
	for _, want := range []int64{size, size - StepLimit, size - StepLimit, 1, 1, 0} {
		finished, _ := DecodeLength(h.must(h.withEndTimes(ranges), nil))
		if left := Usage(h.r()); left != want || (finished == 1) != (left == 0) {
			t.Errorf("%d ranges are finished with %d bytes left, want %d bytes", finished, left, want)
		}
	}
}

// An operation that names a range twice still leaves the retired extent in history.
func TestPunchRetiresBeforeItDeletes(t *testing.T) {
	h := newHarness(t)
	h.must(Append{Ino: 2, Attached: h.store(2, h.open(2, 2, 0), 0, "ab")}, nil)
	written := h.now
	h.must(Truncate{Ino: 2}, nil)
	h.punch(h.withEndTimes(slices.Repeat(h.unattached(), 2)))
	if got, err := h.readStriped(HistoricalReader(h.x, shard, written), 2); string(got) != "ab" {
		t.Errorf("history has %q, %v", got, err)
	}
}

// The fence of a chunk goes with the first punch after the chunk's term.
func TestFencesExpire(t *testing.T) {
	h := newHarness(t)
	chunk := h.open(2, 2, 0)
	h.punch(PunchChunks{Ranges: h.unattached()})
	for _, want := range []int64{2, 0} {
		h.must(PunchChunks{}, nil)
		if got := fenceOf(h.r(), 2, chunk); got != want {
			t.Errorf("the fence is at %d, want %d", got, want)
		}
		h.now += hlc.Timestamp(ChunkTerm)
	}
}

// A client of the first release decodes a remote extent as an ordinary one.
func TestRowForFirstFormat(t *testing.T) {
	remote := Extent{Ino: 2, FileOff: 3, Len: 4, Off: 5, Origin: Origin{2, 6, 7}, Chunk: someRange.Chunk}
	plain := remote
	plain.Chunk = Chunk{}
	if got := RowFor(dataformat.First, remote.Key(), remote.Encode()); !bytes.Equal(got, plain.Encode()) {
		t.Errorf("the first format gets %x", got)
	}
	if got := RowFor(dataformat.Striping, remote.Key(), remote.Encode()); !bytes.Equal(got, remote.Encode()) {
		t.Errorf("the format Striping gets %x", got)
	}
	stored := Extent{Ino: 2, Generation: someRange.Chunk.Generation(), Len: 4, LSN: 8}
	retired := stored
	retired.Ended = 9
	if got := RowFor(dataformat.Striping, retired.Key(), retired.Encode()); !bytes.Equal(got, stored.Encode()) {
		t.Errorf("the format Striping gets the retired extent %x", got)
	}
	all := counters{bytes: 1, garbage: 2, remote: 3, chunks: 4}
	if got := RowFor(dataformat.First, counterKey(), all.encode()); !bytes.Equal(got, []byte{1, 2}) {
		t.Errorf("the first format gets the counters %x", got)
	}
}

// Every operation that makes or uses a chunk needs the format Striping.
func TestChunksNeedTheirFormat(t *testing.T) {
	for _, op := range ops {
		c := code(op.Encode()[0]) &^ flagQuota
		isNew := c >= codeAttach && c != codeTruncateStep
		if err := Validate(dataformat.First, op.Encode()); (err != nil) != isNew {
			t.Errorf("%+v in the first format: %v", op, err)
		}
	}
}

var requests = []Request{
	{Ino: 2, Off: 3, Kind: ForLayout, Len: 4},
	{Ino: 2, Off: 3, Kind: ForLocal, Ctime: 4},
	{Ino: 2, Kind: ForChunks, Ranges: []ChunkRange{someRange}},
}

var someLayout = Layout{Ctime: 1, Size: 20, From: 2, To: MaxSize, Remote: []RemotePiece{{3, someRange}}}

// FuzzRequests serves an arbitrary request, and decodes the same bytes as a Layout.
func FuzzRequests(f *testing.F) {
	f.Add(ReadRequest(2, 0))
	f.Add(someLayout.encode())
	for _, q := range requests {
		f.Add(q.Encode())
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if layout, err := DecodeLayout(b); err == nil {
			if again, err := DecodeLayout(layout.encode()); err != nil || !reflect.DeepEqual(again, layout) {
				t.Fatalf("%+v became %+v, %v", layout, again, err)
			}
		}
		if q, err := DecodeRequest(b); err == nil {
			h := newHarness(t)
			h.must(Append{Ino: 2, Attached: h.store(2, h.open(2, 10, 0), 0, "abcd")}, nil)
			h.serve(h.r(), q, 100)
		}
	})
}
