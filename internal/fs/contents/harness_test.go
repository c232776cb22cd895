package contents

import (
	"bytes"
	"fmt"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

const shard ids.Subgroup = 1

// harness is a data shard on an in-memory index, with a fake log that stores only payloads. Its
// clock advances by 10 per operation.
type harness struct {
	t      testing.TB
	format dataformat.Format
	x      *index.Index
	now    hlc.Timestamp
	log    map[uint64][]byte // data by LSN
	next   uint64            // next LSN
	step   uint64            // LSN increment, which differs between replicas
}

func newHarness(t testing.TB) *harness {
	return &harness{
		t: t, format: dataformat.Current, x: index.New(index.NewMem(), index.Config{}),
		log: map[uint64][]byte{}, next: 64, step: 64,
	}
}

// appendToLog stores data at a nonzero offset of a new log record.
func (h *harness) appendToLog(data []byte) DataRef {
	const before = 5
	lsn := h.next
	h.log[lsn] = append(bytes.Repeat([]byte{'#'}, before), data...)
	h.next += h.step
	return DataRef{LSN: lsn, Off: before, Len: len(data), Sum: checksum.Sum{CRC: checksum.Of(data)}}
}

func (h *harness) apply(op, data []byte) (errs.Kind, []byte) {
	h.now += 10
	tx := h.x.Begin()
	kind, body := Apply(h.format, h.withinFootprint(tx.Writer(shard, h.now), op), h.now, op, h.appendToLog(data))
	if err := tx.Commit(); err != nil {
		h.t.Fatal(err)
	}
	return kind, body
}

func (h *harness) do(op Op, data []byte) (errs.Kind, []byte) { return h.apply(op.Encode(), data) }

func (h *harness) must(op Op, data []byte) []byte {
	h.t.Helper()
	kind, body := h.do(op, data)
	if kind != errs.OK {
		h.t.Fatalf("%+v: %v", op, kind)
	}
	return body
}

func (h *harness) at(t hlc.Timestamp) index.Reader { return h.x.At(shard, t) }
func (h *harness) r() index.Reader                 { return h.at(h.now) }

// check verifies O2, O3 and O6.
func (h *harness) check() {
	h.t.Helper()
	Check(h.r(), func(problem string) { h.t.Error(problem) })
	if h.t.Failed() {
		h.t.FailNow()
	}
}

// read assembles a range of a file from its pieces, as the mount does.
func (h *harness) read(r index.Reader, ino ids.Ino, off, length int64) []byte {
	var out []byte
	n := Map(r, ino, off, length, func(p Piece) bool {
		if p.FileOff != off+int64(len(out)) {
			h.t.Fatalf("O2: got piece %+v, want offset %d", p, off+int64(len(out)))
		}
		if p.Hole {
			out = append(out, make([]byte, p.Len)...)
		} else {
			out = append(out, h.log[p.LSN][p.Off:p.Off+p.Len]...)
			if checksum.Of(h.log[p.LSN][p.Off-int64(p.Sum.Before):p.Off+p.Len+int64(p.Sum.After)]) != p.Sum.CRC {
				h.t.Fatalf("O9: the piece %+v fails its checksum", p)
			}
		}
		return true
	})
	if n != int64(len(out)) {
		h.t.Fatalf("Map returned %d, but its pieces total %d bytes", n, len(out))
	}
	return out
}

// describe prints a file's attributes, without the times that were never set.
func describe(a Attr) string {
	s := fmt.Sprintf("size=%d bytes=%d extents=%d generation=%d", a.Size, a.Bytes, a.Extents, a.Generation)
	for _, f := range []struct {
		name string
		bit  TimeMask
		at   int64
	}{{"a", AtimeSet, a.Atime}, {"m", MtimeSet, a.Mtime}, {"c", CtimeSet, a.Ctime}} {
		if a.Set&f.bit != 0 {
			s += fmt.Sprintf(" %s=%d", f.name, f.at)
		}
	}
	return s
}
