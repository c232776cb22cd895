package contents

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Three operations delete extents later than their file has stopped using the data. Each leaves that end
// time in the history of the shard that has the data, and lifetime.go is the one place that reads it (O11).
//
//	operation    deletes                 end time               which is in
//	Drop         a file without a name   its last unlink        the row of an Unlinked
//	Prune        a garbage generation    a Truncate or a Drop   the versions of the file's attributes
//	PunchChunks  ranges of chunks        their detachment       the retired extents
//
// Package reclaim submits the operations.

// Unlinked says when files have lost their last names. It directly precedes their Drop, which moves that record
// into history. It skips files that have no attributes. Result: none.
type Unlinked struct {
	Files []UnlinkedFile `cbor:"1,keyasint,omitempty"` // at most MaxBatch
}

// An UnlinkedFile is a file, and the timestamp of the namespace since which it has had no name.
type UnlinkedFile struct {
	Ino ids.Ino       `cbor:"1,keyasint,omitempty"`
	At  hlc.Timestamp `cbor:"2,keyasint,omitempty"`
}

// Encode implements Op.
func (o Unlinked) Encode() []byte { return encodeRare(codeUnlinked, o) }

func (o Unlinked) inRange() bool {
	return len(o.Files) <= MaxBatch && !slices.ContainsFunc(o.Files, func(f UnlinkedFile) bool { return f.At <= 0 })
}

// Footprint implements Op.
func (o Unlinked) Footprint() footprint.Set {
	return footprint.Set{Hidden: footprint.InodesOf(o.Files, func(f UnlinkedFile) ids.Ino { return f.Ino })}
}

// Since implements dataformat.Versioned.
func (Unlinked) Since() dataformat.Format { return dataformat.EndTimes }

func (o Unlinked) apply(c *change) (errs.Kind, []byte) {
	for _, f := range o.Files {
		if _, exists := c.w.Get(AttrKey(f.Ino)); exists {
			c.w.Put(UnlinkedKey(f.Ino), binary.AppendUvarint(nil, uint64(f.At)))
		}
	}
	return errs.OK, nil
}

// DecodeUnlinked parses the value of an UnlinkedKey. It fails with errs.Corrupt.
func DecodeUnlinked(value []byte) (hlc.Timestamp, error) {
	at, err := decodeSize(value)
	return hlc.Timestamp(at), err
}

func (o Drop) apply(c *change) (errs.Kind, []byte) {
	left := MaxPrune
	for _, ino := range o.Inos {
		a, ok := Stat(c.w, ino)
		if !ok {
			continue
		}
		if a.Extents > maxInlineDelete || left < maxInlineDelete {
			c.discard(ino, a.Generation)
		} else {
			left -= c.deleteInline(ino, &a)
		}
		c.w.Delete(AttrKey(ino))
		c.w.Delete(UnlinkedKey(ino))
		c.addUsage(-a.Bytes, a.Quota)
	}
	return errs.OK, nil
}

// deleteInline deletes all extents of a file that has at most maxInlineDelete, and returns their
// number. Most files have a single extent at offset 0, which needs no scan.
func (c *change) deleteInline(ino ids.Ino, a *Attr) int {
	switch {
	case a.Extents == 0:
		return 0
	case a.Extents == 1:
		if e, ok := extentAt(c.w, ino, a.Generation, 0); ok {
			c.w.Delete(e.Key())
			c.detach(e, c.endTime())
			return 1
		}
	}
	n, _ := c.deleteExtents(garbage{ino: ino, generation: a.Generation, ended: c.endTime()}, maxInlineDelete)
	return n
}

// garbage is the record of a generation that awaits Prune.
type garbage struct {
	ino        ids.Ino
	generation Generation
	reached    int64         // the file offset at which Prune continues
	ended      hlc.Timestamp // when the generation became garbage; 0 if that was before dataformat.EndTimes
}

func (g garbage) key() []byte { return garbageKey(g.ino, g.generation) }

func (g garbage) encode() []byte {
	switch {
	case g.ended != 0:
		return codec.AppendUvarints(nil, uint64(g.reached), uint64(g.ended))
	case g.reached != 0:
		return encodeSize(g.reached)
	}
	return nil
}

// scanGarbage calls fn for the garbage generations of the files in [first, end), until fn returns false.
func scanGarbage(r index.Reader, first, end ids.Ino, fn func(garbage) bool) {
	r.Scan(garbageKey(first, 0), garbageKey(end, 0), func(k, v []byte) bool {
		var g garbage
		g.ino, g.generation = parseGarbageKey(k)
		d := decoder{Decoder: codec.NewDecoder(v)}
		if d.Len() > 0 {
			g.reached = d.size()
		}
		if d.Len() > 0 {
			g.ended = d.timestamp()
		}
		if !d.Done() {
			panicf("O6: malformed garbage record %x of %x", v, k)
		}
		return fn(g)
	})
}

// HadGarbage reports whether a file has extents that await Prune, and that it had stopped using by a timestamp.
func HadGarbage(r index.Reader, ino ids.Ino, by hlc.Timestamp) (found bool) {
	scanGarbage(r, ino, ino+1, func(g garbage) bool {
		found = g.ended <= by
		return !found
	})
	return found
}

// Lingering returns the files that have been dropped, but whose extents or chunks are not all deleted yet, in
// ascending order.
func Lingering(r index.Reader) (files []ids.Ino) {
	// Prune turns garbage into ranges, so the garbage comes first.
	scanGarbage(r, 0, math.MaxUint64, func(g garbage) bool {
		files = append(files, g.ino)
		return true
	})
	Unattached(r, 0, math.MaxUint64, func(u UnattachedRange) bool {
		if u.Closed && (len(files) == 0 || files[len(files)-1] != u.Ino) {
			files = append(files, u.Ino)
		}
		return true
	})
	slices.Sort(files)
	return slices.DeleteFunc(slices.Compact(files), func(ino ids.Ino) bool {
		_, exists := r.Get(AttrKey(ino))
		return exists
	})
}

// Unfreed returns the files that have rows of data which they had stopped using by a timestamp, in ascending order.
// It leaves out undated data.
func Unfreed(r index.Reader, by hlc.Timestamp) (files []ids.Ino) {
	add := func(ino ids.Ino, ended hlc.Timestamp) bool {
		if ended != 0 && ended <= by {
			files = append(files, ino)
		}
		return true
	}
	scanGarbage(r, 0, math.MaxUint64, func(g garbage) bool { return add(g.ino, g.ended) })
	Unattached(r, 0, math.MaxUint64, func(u UnattachedRange) bool { return add(u.Ino, u.Ended) })
	slices.Sort(files)
	return slices.Compact(files)
}

// discard marks a generation's extents as garbage for Prune. The caller must subtract their bytes from
// the usage.
func (c *change) discard(ino ids.Ino, generation Generation) {
	g := garbage{ino: ino, generation: generation, ended: c.endTime()}
	c.w.Put(g.key(), g.encode())
	n := loadCounters(c.w)
	n.garbage++
	c.w.Put(counterKey(), n.encode())
}

func (o Prune) apply(c *change) (errs.Kind, []byte) {
	counts := loadCounters(c.w)
	left := cmp.Or(o.Limit, MaxPrune)
	for left > 0 && counts.garbage > 0 {
		var g garbage
		found := false
		scanGarbage(c.w, 0, ^ids.Ino(0), func(first garbage) bool {
			g = first
			found = true
			return false
		})
		if !found {
			panicf("O6: garbage counter is %d, but there are no garbage records", counts.garbage)
		}
		var n int
		n, g.reached = c.deleteExtents(g, left)
		if n < left { // the generation has no extents left
			c.w.Delete(g.key())
			counts.garbage--
			c.w.Put(counterKey(), counts.encode())
		} else {
			c.w.Put(g.key(), g.encode())
		}
		left -= n
	}
	c.addUsage(0, 0)
	return errs.OK, codec.AppendBool(nil, counts.garbage > 0)
}

// deleteExtents deletes up to limit extents of a generation. It returns their number and the end of the last one.
func (c *change) deleteExtents(g garbage, limit int) (n int, end int64) {
	var extents []Extent
	scanExtents(c.w, g.ino, g.generation, g.reached, MaxSize, func(e Extent) bool {
		extents = append(extents, e)
		end = e.end()
		return len(extents) < limit
	})
	for _, e := range extents {
		c.w.Delete(e.Key())
		c.detach(e, g.ended)
	}
	return len(extents), end
}

// PunchChunks deletes ranges of chunks that their files no longer use. It must go to the shard of
// all those chunks, and stops after StepLimit extents. Result: the number of leading ranges that have no
// extent left; see DecodeLength. The caller must repeat the operation for the others.
//
// A row can tell history only what its value has said. So the first PunchChunks that reaches some bytes
// retires them: the bytes get an extent of their own, with their end time. The next one deletes that extent.
//
// Before dataformat.EndTimes, the first operation deletes the bytes. It then fails with errs.Future unless all
// the chunks have expired, because a WriteChunk could otherwise fill a range again.
type PunchChunks struct {
	Ranges []FileRange `cbor:"1,keyasint,omitempty"` // at most MaxRanges
	// Ended has the end time of each range. If it is empty, all end at the timestamp of the operation.
	Ended []hlc.Timestamp `cbor:"2,keyasint,omitempty"`
}

// Encode implements Op.
func (o PunchChunks) Encode() []byte { return encodeRare(codePunchChunks, o) }

func (o PunchChunks) inRange() bool {
	return validRanges(o.Ranges) && (len(o.Ended) == 0 || len(o.Ended) == len(o.Ranges) && slices.Min(o.Ended) > 0)
}

// Footprint implements Op.
func (o PunchChunks) Footprint() footprint.Set { return filesOf(o.Ranges) }

// Since implements dataformat.Versioned.
func (o PunchChunks) Since() dataformat.Format {
	if len(o.Ended) > 0 {
		return dataformat.EndTimes
	}
	return dataformat.Striping
}

func (o PunchChunks) apply(c *change) (errs.Kind, []byte) {
	if c.format < dataformat.EndTimes {
		return o.applyUndated(c)
	}
	c.beginDating()
	c.deleteExpiredFences()
	finished := 0
	left := StepLimit
	for i := 0; i < len(o.Ranges) && left > 0; i++ {
		r := o.Ranges[i]
		ended := c.endTime()
		if len(o.Ended) > 0 {
			ended = o.Ended[i]
		}
		c.raiseFence(r)
		steps, isEmpty := c.chunk(r.Ino, r.Chunk).punch(r.ChunkRange, ended, left)
		left -= steps
		if isEmpty && finished == i {
			finished++
		}
	}
	return errs.OK, encodeSize(int64(finished))
}

// punch retires or deletes up to limit extents of a range. It returns their number, and reports whether
// the range is empty afterwards.
func (f *storedChunk) punch(r ChunkRange, ended hlc.Timestamp, limit int) (steps int, isEmpty bool) {
	var found []Extent
	if e, ok := extentAcross(f.c.w, f.ino, f.Generation, r.Off); ok {
		found = append(found, e)
	}
	scanExtents(f.c.w, f.ino, f.Generation, r.Off, r.End(), func(e Extent) bool {
		found = append(found, e)
		return len(found) <= limit
	})
	steps = min(len(found), limit)
	deleted := 0
	for _, e := range found[:steps] {
		if e.Ended == 0 {
			f.retire(e, r, ended)
		} else if since, _ := f.c.w.Since(e.Key()); int64(since) < f.c.now { // or else history would not get it
			f.remove(e)
			deleted++
		}
	}
	f.save()
	return steps, deleted == len(found)
}

// retire splits an extent at the ends of a range, and gives the part within the range its end time.
func (f *storedChunk) retire(e Extent, r ChunkRange, ended hlc.Timestamp) {
	retired := e.from(max(e.FileOff, r.Off))
	retired = retired.first(r.End() - retired.FileOff)
	retired.Ended = ended
	if retired.FileOff == e.FileOff {
		f.replace(e, retired)
	} else {
		f.shorten(e, r.Off-e.FileOff)
		f.put(retired)
	}
	if e.end() > r.End() {
		f.put(e.from(r.End()))
	}
}

// A range can be punched while its chunk can still be written. A modified client could then fill the range
// again, and so change what a snapshot shows (SP3). So the chunk gets a fence: an offset below which it takes
// no more bytes. A writer fills a chunk from the front, and stores its data elsewhere if it meets the fence.

// fenceOf returns the fence of a chunk, or 0.
func fenceOf(r index.Reader, ino ids.Ino, chunk Chunk) int64 {
	value, ok := r.Get(fenceKey(chunk.Opened, ino))
	off, err := decodeSize(value)
	if ok && err != nil {
		panicf("O6: the fence of file %d: %v", ino, err)
	}
	return off
}

func (c *change) raiseFence(r FileRange) {
	if c.now <= int64(r.Chunk.Expires()) && r.End() > fenceOf(c.w, r.Ino, r.Chunk) {
		c.w.Put(fenceKey(r.Chunk.Opened, r.Ino), encodeSize(r.End()))
	}
}

// deleteExpiredFences deletes as many fences of expired chunks as one operation can add.
func (c *change) deleteExpiredFences() {
	var keys [][]byte
	oldestOpen := max(hlc.Timestamp(c.now)-hlc.Timestamp(ChunkTerm), 0)
	c.w.Scan(fenceKey(0, 0), fenceKey(oldestOpen, 0), func(key, _ []byte) bool {
		keys = append(keys, slices.Clone(key))
		return len(keys) < MaxRanges
	})
	for _, key := range keys {
		c.w.Delete(key)
	}
}

// EarliestEnd returns a lower bound for the end times of the data whose rows an encoded operation deletes. ok is
// false unless the operation is one of this file. A Drop takes its end times from the Unlinked before it. Ranges
// that were never attached do not count: they rarely have any bytes.
func EarliestEnd(encoded []byte) (earliest hlc.Timestamp, ok bool) {
	deleters := []code{codeUnlinked, codeDrop, codePrune, codePunchChunks}
	if len(encoded) == 0 || !slices.Contains(deleters, code(encoded[0])) {
		return 0, false
	}
	earliest = hlc.Latest
	switch op, _ := Decode(encoded); op := op.(type) {
	case Unlinked:
		for _, f := range op.Files {
			earliest = min(earliest, f.At)
		}
	case Prune:
		earliest = 0
	case PunchChunks:
		for i, r := range op.Ranges {
			if len(op.Ended) == 0 {
				earliest = min(earliest, r.Chunk.Opened)
			} else if op.Ended[i] != r.Chunk.Opened {
				earliest = min(earliest, op.Ended[i])
			}
		}
	}
	return earliest, true
}
