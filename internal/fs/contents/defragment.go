package contents

import (
	"encoding/binary"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

const (
	// stride is the distance between the file offsets at which Defragment always begins an extent.
	// Readers find these extents by point lookups, without stepping over the deleted ones.
	stride = 64 << 10
	// largeExtent is the length from which an extent is left alone. It is also the least that is
	// worth rewriting, so appended data is not rewritten again as more follows.
	largeExtent = 8 << 10
	// bytesPerExtent is how many bytes may be rewritten to save one extent. A write adds at most two
	// extents, which bounds the write amplification. Files of 4 KiB pages are never rewritten.
	bytesPerExtent = 4 << 10
)

// Defragment replaces adjacent extents by the log record's data, which must be a copy of theirs. It
// changes no other record (O7). Result: none. It fails with errs.Stale unless the range consists of
// exactly Extents extents, none of which has changed after AsOf.
//
// The state machine cannot compare the data. The caller must have read it after the shard's
// operations up to AsOf were applied and durable; see Finder.
type Defragment struct {
	Ino     ids.Ino       `cbor:"1,keyasint,omitempty"`
	Off     int64         `cbor:"2,keyasint,omitempty"`
	Extents int           `cbor:"3,keyasint,omitempty"` // at most MaxUnmap, and more than replace them
	AsOf    hlc.Timestamp `cbor:"4,keyasint,omitempty"`
}

// Encode implements Op.
func (o Defragment) Encode() []byte { return encodeRare(codeDefragment, o) }

func (o Defragment) inRange() bool {
	return o.Off >= 0 && o.Extents >= 0 && o.Extents <= MaxUnmap && o.AsOf >= 0
}

// strides returns the number of extents that Defragment creates for a range.
func strides(off, length int64) int { return int((off+length-1)/stride - off/stride + 1) }

func (o Defragment) apply(c *change) (errs.Kind, []byte) {
	length := int64(c.data.Len)
	if length == 0 || o.Off > MaxSize-length || o.Extents <= strides(o.Off, length) {
		return errs.Invalid, nil
	}
	old, ok := o.replaced(c.w, o.Off+length)
	if !ok {
		return errs.Stale, nil
	}
	for _, e := range old {
		c.w.Delete(e.Key())
	}
	rest := Extent{
		Ino: o.Ino, Generation: old[0].Generation, FileOff: o.Off, Len: length, LSN: c.data.LSN, Off: int64(c.data.Off),
	}
	rest.Origin = c.origin(o.Ino)
	rest.Sum = c.data.Sum
	for rest.Len > 0 {
		e := rest.first(stride - rest.FileOff%stride)
		c.w.Add(e.Key(), e.Encode())
		rest = rest.from(e.end())
	}
	return errs.OK, nil
}

// replaced returns the extents from o.Off to end, and reports whether they are those that the caller
// has read. Any change of the range leaves either a hole or an extent with a later timestamp.
func (o Defragment) replaced(w index.Writer, end int64) (old []Extent, ok bool) {
	a, ok := Stat(w, o.Ino)
	if !ok {
		return nil, false
	}
	at := o.Off
	scanExtents(w, o.Ino, a.Generation, o.Off, end, func(e Extent) bool {
		if e.FileOff != at || e.IsRemote() {
			return false
		}
		old = append(old, e)
		at = e.end()
		return len(old) < o.Extents
	})
	for _, e := range old {
		if since, _ := w.Since(e.Key()); since > o.AsOf {
			return nil, false
		}
	}
	return old, at == end && len(old) == o.Extents
}

// Fragmented reports whether a file may have, or have had, enough small extents to matter.
func (a *Attr) Fragmented() bool { return a.Extents > 8+uint64(a.Bytes/stride) }

// FragmentedFiles calls fn for the Fragmented files whose contents have changed after a timestamp.
func FragmentedFiles(r index.Reader, after hlc.Timestamp, fn func(ids.Ino)) {
	from, to := tableRange(tableAttr)
	r.Scan(from, to, func(k, v []byte) bool {
		if a, err := DecodeAttr(v); err == nil && a.Written > int64(after) && a.Fragmented() {
			fn(ids.Ino(binary.BigEndian.Uint64(k[1:])))
		}
		return true
	})
}

// small reports whether an extent may be part of a run. Of a run that Defragment has cut at a stride,
// the greater part is not, so that the same run is not found again.
func (e *Extent) small() bool {
	if e.IsRemote() {
		return false
	}
	if e.FileOff%stride == 0 || e.end()%stride == 0 {
		return e.Len < largeExtent/2
	}
	return e.Len < largeExtent
}

// A Run is a list of adjacent extents of one file.
type Run []Extent

// Len returns the length of the run in bytes.
func (r Run) Len() int64 {
	if len(r) == 0 {
		return 0
	}
	return r[len(r)-1].end() - r[0].FileOff
}

// Read returns the contents of the run, or the error of readData.
func (r Run) Read(readData func([]DataRange) error) ([]byte, error) {
	data := make([]byte, r.Len())
	ranges := make([]DataRange, len(r))
	for i, e := range r {
		ranges[i] = DataRange{LSN: e.LSN, Off: int(e.Off), P: data[e.FileOff-r[0].FileOff:][:e.Len]}
	}
	return data, readData(ranges)
}

// full reports whether the run is as long as one operation should take.
func (r Run) full() bool { return len(r) == MaxUnmap || r.Len() > MaxExtent/4 }

func (r Run) worthRewriting() bool {
	length := r.Len()
	if length < largeExtent && !r.full() {
		return false
	}
	return int64(len(r)-strides(r[0].FileOff, length))*bytesPerExtent >= length
}

// A Finder finds the runs of a file that are worth a Defragment.
type Finder struct {
	Index *index.Index
	Sub   ids.Subgroup
	Ino   ids.Ino
	// AsOf is a timestamp up to which the shard's operations are in Index and durable. Extents that
	// have changed since are skipped.
	AsOf hlc.Timestamp
	// From is the file offset at which Next continues. Once Next has found nothing, it is where a
	// later search must begin in order to find appended data.
	From int64
}

// Next returns the next run, and the operation that replaces it. The run is empty at the end of the
// file. Next reads only the newest rows: those at AsOf may have been garbage-collected in part.
func (f *Finder) Next() (Defragment, Run) {
	a, _ := Stat(f.Index.At(f.Sub, hlc.Latest), f.Ino)
	var run Run
	from := ExtentKey(f.Ino, a.Generation, f.From)
	to := ExtentKey(f.Ino, a.Generation, a.Size)
	f.Index.Live(f.Sub, from, to, func(k, v []byte, since hlc.Timestamp) bool {
		e := mustExtent(k, v)
		settled := since <= f.AsOf
		small := settled && e.small()
		if len(run) > 0 && (!small || run.full() || e.FileOff != run[len(run)-1].end()) {
			if run.worthRewriting() {
				return false
			}
			run = run[:0]
		}
		switch {
		case small:
			run = append(run, e)
			f.From = run[0].FileOff
		case settled:
			f.From = e.end()
		}
		return true
	})
	if !run.worthRewriting() {
		return Defragment{}, nil
	}
	f.From = run[0].FileOff + run.Len()
	return Defragment{Ino: f.Ino, Off: run[0].FileOff, Extents: len(run), AsOf: f.AsOf}, run
}

// Rewrites returns the number of extents that an encoded operation replaces without changing the
// file, which is 0 unless it is a Defragment.
func Rewrites(encoded []byte) int {
	if len(encoded) == 0 || code(encoded[0]) != codeDefragment {
		return 0
	}
	op, _ := Decode(encoded)
	defragment, _ := op.(Defragment)
	return defragment.Extents
}
