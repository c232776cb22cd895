package streams

import (
	"bytes"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

var testID = ID{Name: "a", Shard: 1}

// harness is a data shard on an in-memory index. Its clock advances by 10 per operation, and the
// log position of an operation's data is its timestamp.
type harness struct {
	t   testing.TB
	x   *index.Index
	now hlc.Timestamp
	log map[uint64][]byte
}

func newHarness(t testing.TB) *harness {
	return &harness{t: t, x: index.New(index.NewMem(), index.Config{}), log: map[uint64][]byte{}}
}

func (h *harness) r() index.Reader { return h.x.At(1, hlc.Latest) }

func member(n int) MemberID { return MemberID{Node: 1, Incarnation: 1, Session: uint32(n)} }

// countingWriter counts the changes of an operation.
type countingWriter struct {
	index.Writer
	puts, deletions int
}

func (w *countingWriter) PutUnversioned(key, value []byte) {
	w.puts++
	w.Writer.PutUnversioned(key, value)
}

func (w *countingWriter) DeleteUnversioned(key []byte) {
	w.deletions++
	w.Writer.DeleteUnversioned(key)
}

func (w *countingWriter) Add(key, value []byte) { w.Put(key, value) }

func (w *countingWriter) Put(key, value []byte) {
	w.puts++
	w.Writer.Put(key, value)
}

func (w *countingWriter) Delete(key []byte) {
	w.deletions++
	w.Writer.Delete(key)
}

// apply executes an operation and checks ST6.
func (h *harness) apply(op, data []byte) (Result, errs.Kind) {
	h.t.Helper()
	h.now += 10
	h.log[uint64(h.now)] = data
	tx := h.x.Begin()
	w := &countingWriter{Writer: tx.Writer(1, h.now)}
	kind, reply := Apply(dataformat.Current, w, h.now, op, DataRef{LSN: uint64(h.now), Len: len(data)})
	if err := tx.Commit(); err != nil {
		h.t.Fatal(err)
	}
	if kind != errs.OK && (w.puts+w.deletions > 0 || reply != nil) || w.deletions > maxRows {
		h.t.Fatalf("ST6: %s (%v) wrote %d rows and deleted %d", Describe(op, len(data)), kind, w.puts, w.deletions)
	}
	r, err := DecodeResult(reply)
	if kind == errs.OK && err != nil {
		h.t.Fatal(err)
	}
	return r, kind
}

func (h *harness) must(o Op, data string) Result {
	h.t.Helper()
	o.Stream = testID
	r, kind := h.apply(o.Encode(), []byte(data))
	if kind != errs.OK {
		h.t.Fatalf("%+v: %v", o, kind)
	}
	return r
}

func (h *harness) data(ref DataRef) []byte { return h.log[ref.LSN][ref.Off : ref.Off+ref.Len] }

func (h *harness) entries(id ID, after hlc.Timestamp) (all []Entry) {
	ScanEntries(h.r(), id, after, func(e Entry, ref DataRef) bool {
		e.Data = h.data(ref)
		all = append(all, e)
		return true
	})
	return all
}

// snapshot returns the contents of a listed snapshot.
func (h *harness) snapshot(id ID, s Snapshot) (contents []byte) {
	h.t.Helper()
	for i := range uint32(s.Chunks) {
		ref, err := GetSection(h.r(), id, s.Time, i)
		if err != nil {
			h.t.Fatalf("ST3: section %d of %+v: %v", i, s, err)
		}
		contents = append(contents, h.data(ref)...)
	}
	if int64(len(contents)) != s.Size {
		h.t.Fatalf("ST3: %+v has %d bytes", s, len(contents))
	}
	return contents
}

// check verifies ST1, ST3 and ST4 for a stream, if it exists.
func (h *harness) check(id ID) {
	h.t.Helper()
	s, err := GetState(h.r(), id)
	if err != nil {
		return
	}
	if s.Start != (Position{Time: s.Created}) && (len(s.Snapshots) == 0 || s.Snapshots[0].Position != s.Start) {
		h.t.Fatalf("ST4: the start %v is none of the snapshots %v", s.Start, s.Snapshots)
	}
	for _, snapshot := range s.Snapshots {
		h.snapshot(id, snapshot)
	}
	last := s.Start
	for _, e := range h.entries(id, last.Time) {
		if e.Prev != last || e.Time <= last.Time || e.Version <= last.Version || s.Volatile {
			h.t.Fatalf("ST1: %+v follows %v", e, last)
		}
		last = e.Position
	}
	if !s.Volatile && last != s.Head {
		h.t.Fatalf("ST4: the entries end at %v, and the head is %v", last, s.Head)
	}
}

// rows returns the number of rows in each table, over all streams.
func (h *harness) rows() string {
	counts := map[byte]int{}
	h.r().Scan(nil, nil, func(key, _ []byte) bool {
		if table := tableOf(key); table != 0 {
			counts[table]++
		}
		return true
	})
	var b bytes.Buffer
	for _, table := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(&b, " %c=%d", table, counts[table])
	}
	return "[" + string(bytes.TrimSpace(b.Bytes())) + "]"
}

// same is reflect.DeepEqual, except that empty slices equal nil ones.
func same(a, b any) bool {
	return reflect.DeepEqual(a, b) || fmt.Sprintf("%+v", a) == fmt.Sprintf("%+v", b)
}
