package versionlog

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"

	"github.com/klauspost/compress/zstd"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/nvm"
	"dfs/versionlog/record"
)

// compactTempName is the output file of a compaction. When complete, it is renamed over the
// segment.
const packName = "packing"

// A compaction must be estimated to free 1/minGainOfFile of the segment's current file and
// 1/minGainOfSegment of the segment size (4 KiB of 64 MiB).
const (
	worthPacking = 4
	leastFreed   = 1 << 14
)

// CompactOptions controls Compact, which requires Live and Throttle.
type Packing struct {
	// Live reports whether the data of the record at an LSN is still needed. For a Copy it is
	// called with the LSN of the original.
	Wanted func(LSN) bool
	// LiveBlock reports whether the block at a byte offset in the data of a live record is needed.
	// The others are erased (see record.Tombstone). If it is nil, all are needed.
	WantedBlock func(sub ids.Subgroup, lsn LSN, off int) bool
	// Force compacts the segment however little that frees.
	Force bool
	// Sparse also drops the metadata of records without live data. See Log.CompactionHorizon.
	Sparse bool
	// Throttle is called with the size of each chunk that is copied, and may block. An error aborts
	// the compaction.
	Pace func(bytes int) error
}

// Compactable returns the segments that may be compacted, oldest first: those that are fully
// durable, hold no version after upTo, and are not active.
func (l *Log) Packable(upTo ids.Version) (numbers []uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := 1; i < len(l.segs) && l.segs[i].maxVersion <= upTo && l.start(l.segs[i].number) < l.durable; i++ {
		numbers = append(numbers, l.segs[i-1].number)
	}
	return numbers
}

// CompactionHorizon returns the LSN from which the log has every record, and the greatest version
// before it. It returns 0, 0 if no record was ever dropped.
func (l *Log) Whole() (from LSN, after ids.Version) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := len(l.segs) - 1; i > 0; i-- {
		if l.segs[i-1].sparse {
			return l.start(l.segs[i].number) + headerSize, l.segs[i].maxVersion
		}
	}
	return 0, 0
}

// SegmentEndTime returns the timestamp of the last Op record up to the end of a segment, which must
// not be the active one.
func (l *Log) Ended(number uint64) hlc.Timestamp {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.segs[number-l.segs[0].number+1].lastTimestamp
}

// SegmentBounds returns the LSN range [from, to) of a segment.
func (l *Log) Positions(number uint64) (from, to LSN) { return l.start(number), l.start(number + 1) }

// Compact rewrites a segment without its dead data, if that frees enough space, and returns the
// bytes freed. The segment must be one that Compactable returned. LSNs do not change; records that
// lose their data become Reclaimed. final reports that there is nothing more to gain while the same
// LSNs of the segment stay live.
//
// If live data is corrupt or unreadable, Compact returns a *CorruptionError, and the record must be
// repaired first.
func (l *Log) Pack(number uint64, how Packing) (freed int64, settled bool, err error) {
	l.packing.Lock()
	defer l.packing.Unlock()
	w, err := l.Weigh(number, how)
	if err != nil {
		return 0, false, err
	}
	worth := w.Size-w.Packed >= max(w.Size/worthPacking, l.size/leastFreed)
	if !worth && !how.Force && !l.justSealed(number) {
		return 0, !w.Copies, nil
	}
	size, err := l.rewriteSegment(number, w.Packed, how, nil)
	if err != nil {
		return 0, false, err
	}
	return w.Size - size, !w.Copies, nil
}

// CompactionEstimate describes what compacting a segment would gain. Sizes are bytes on disk.
type Weight struct {
	Size   int64 // current size
	Packed int64 // estimated size after compaction
	Dead   int64 // gain from dead data, as opposed to padding or compression
	Copies bool  // the segment has Copy records, whose liveness depends on LSNs outside it
}

// EstimateCompaction scans the metadata of a segment, which may be the active one, and estimates
// the result of Compact.
func (l *Log) Weigh(number uint64, how Packing) (Weight, error) {
	f, err := l.reads.acquire(number)
	if err != nil {
		return Weight{}, err
	}
	defer l.reads.release(f)
	p, _ := f.File.(*packed)
	w := Weight{Size: l.size}
	var headBytes, keptHeads int64
	stop := min(l.size, int64(l.End()-l.start(number)))
	err = l.headWindow(f.File, number).heads(headerSize, stop, func(off int64, r record.Record, _ int) bool {
		if r.Kind() == record.Pad {
			return true
		}
		wanted := needed(r, how.Wanted)
		headBytes += int64(r.DataOffset())
		if wanted || !how.Sparse || off == headerSize {
			keptHeads += int64(r.DataOffset())
		}
		if !r.Hollow() {
			w.Copies = w.Copies || r.Kind() == record.Copy
			stored, kept := how.weighData(p, off, r, wanted)
			w.Packed, w.Dead = w.Packed+kept, w.Dead+stored-kept
		}
		return true
	})
	heads := headBytes / 4 // estimated compressed size
	if p != nil {
		heads = 0
		for _, q := range p.heads {
			heads += int64(q.inner)
		}
		w.Size, _ = l.packedSize(number)
	}
	kept := share(heads, keptHeads, headBytes)
	w.Packed, w.Dead = w.Packed+kept, w.Dead+heads-kept
	return w, err
}

// MetadataBytes returns the disk usage of the record metadata in a compacted segment. It returns 0
// for a segment that is not compacted, is already sparse, or cannot be read.
func (l *Log) HeadBytes(number uint64) (bytes int64) {
	l.mu.Lock()
	s := l.segs[number-l.segs[0].number]
	l.mu.Unlock()
	if !s.packed || s.sparse {
		return 0
	}
	f, err := l.reads.acquire(number)
	if err != nil {
		return 0
	}
	defer l.reads.release(f)
	if p, ok := f.File.(*packed); ok {
		for _, q := range p.heads {
			bytes += int64(q.inner)
		}
	}
	return bytes
}

// estimateData returns the disk usage of the data of the record at off, and an estimate of what
// remains after compaction. p is nil unless the segment is compacted.
func (how Packing) weighData(p *packed, off int64, r record.Record, wanted bool) (stored, kept int64) {
	for at := 0; at < r.DataLen(); at += partSize {
		size := min(partSize, r.DataLen()-at)
		now := size
		if p != nil {
			if i := p.dataAt(off + int64(r.DataOffset()+at)); i < len(p.data) {
				now = int(p.data[i].inner)
			}
		}
		stored += int64(now)
		if !wanted {
			continue
		}
		// A smaller difference is what remains of blocks that were erased before.
		if live := size - len(how.deadBlocks(r, at, size))*record.BlockSize; now-live > record.BlockSize*3/4 {
			now = live
		}
		kept += int64(now)
	}
	return stored, kept
}

// deadBlocks returns the offsets of the dead whole blocks in [from, from+size) of a live record's
// data. from is a multiple of the block size.
func (how Packing) deadBlocks(r record.Record, from, size int) (offsets []int) {
	if how.WantedBlock == nil {
		return nil
	}
	sub := r.Header().Subgroup
	for at := from; at+record.BlockSize <= from+size; at += record.BlockSize {
		if !needed(r, func(lsn LSN) bool { return how.WantedBlock(sub, lsn, at) }) {
			offsets = append(offsets, at)
		}
	}
	return offsets
}

// prorate returns n * part / whole.
func share(n, part, whole int64) int64 {
	if part == whole {
		return n
	}
	return int64(float64(n) * float64(part) / float64(whole))
}

// isLive reports whether a record's data is live. A Copy is live if its original is.
func needed(r record.Record, wanted func(LSN) bool) bool {
	if r.Kind() != record.Copy {
		return wanted(LSN(r.Position()))
	}
	of, err := CopiedFrom(r)
	return err != nil || wanted(of)
}

// A patch replaces the corrupt data of the record at lsn.
type patch struct {
	lsn  LSN
	data []byte
}

// replace writes the compacted form of a segment, applying fix if it is not nil, and renames it
// over the original. l.compactMu must be held.
func (l *Log) replace(f nvm.File, number uint64, how Packing, heal *patch) (size int64, err error) {
	p := &packer{dir: l.dir, from: f, how: how, buf: make([]byte, headerSize+packedHeader)}
	if err := l.removeIfExists(packName); err != nil {
		return 0, err
	}
	if p.zstd, err = newEncoder(); err != nil {
		return 0, err
	}
	w := l.headWindow(f, number)
	if walked := w.heads(headerSize, l.size, func(off int64, r record.Record, _ int) bool {
		if r.Kind() != record.Pad {
			err = p.add(off, r, needed(r, how.Wanted), heal)
		}
		return err == nil
	}); err == nil {
		err = walked
	}
	l.mu.Lock()
	s := l.segs[number-l.segs[0].number]
	l.mu.Unlock()
	s.packed, s.sparse = true, s.sparse || how.Sparse
	if err == nil {
		err = p.finish(s.encode(l.size))
	}
	if closed := p.close(); err == nil {
		err = closed
	}
	if err == nil {
		err = l.dir.Rename(packName, segmentName(number))
	}
	if err != nil {
		_ = l.dir.Remove(packName) // on failure the next compaction removes it
		return 0, err
	}
	if err := l.dir.Sync(); err != nil {
		return 0, l.fail(err)
	}
	l.finds.mu.Lock()
	l.reads.renew(number)
	delete(l.finds.tables, number) // samples may point at dropped records
	l.finds.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.packed[number] = p.size
	l.segs = slices.Clone(l.segs) // readers use the old slice without the lock
	l.segs[number-l.segs[0].number] = s
	return p.size, nil
}

func newEncoder() (*zstd.Encoder, error) {
	return zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithWindowSize(partSize), zstd.WithEncoderCRC(false), zstd.WithLowerEncoderMem(true))
}

// compactor writes a compacted segment.
type packer struct {
	dir   nvm.Dir
	from  nvm.File // source segment
	how   Packing
	zstd  *zstd.Encoder
	first nvm.File // first handle of the output; its Persist reports all writeback errors
	size  int64    // bytes written to the output
	buf   []byte   // output that is not written yet

	heads   []byte // contents of the next metadata chunk
	headsAt int64
	table   [2][]part // indexed by metadataChunk and dataChunk
}

const (
	ofHeads = 0
	ofData  = 1
)

// add copies the record at off to the output, without its data unless it is live.
func (p *packer) add(off int64, head record.Record, needed bool, heal *patch) error {
	// the first record stays, so that a metadata chunk covers the start of the segment
	if p.how.Sparse && !needed && off > headerSize {
		return nil
	}
	full := head.DataLen() > 0 && !head.Hollow()
	if head.DataLen() > 0 && !needed {
		head, full = head.Forgotten(), false
	}
	if len(p.heads) == 0 {
		p.headsAt = off
	}
	at := head.DataOffset()
	p.heads = append(p.heads, head[:min(len(head), at)]...)
	p.heads = append(p.heads, make([]byte, at-min(len(head), at))...)
	if len(p.heads) >= headsSize {
		if err := p.endHeads(); err != nil {
			return err
		}
	}
	switch from, packed := p.from.(*packed); {
	case !full:
		return nil
	case heal != nil && uint64(heal.lsn) == head.Position():
		return p.addData(off+int64(at), head, func(b []byte, at int) error {
			copy(b, heal.data[at:])
			return nil
		})
	case packed && len(p.how.deadBlocks(head, 0, head.DataLen())) == 0:
		return p.take(from, off+int64(at), head, heal != nil)
	}
	return p.addData(off+int64(at), head, func(b []byte, at int) error {
		_, err := p.from.ReadAt(b, off+int64(head.DataOffset()+at))
		return err
	})
}

// addData verifies a record's data, erases its dead blocks and writes it to the output.
func (p *packer) addData(off int64, head record.Record, read func(b []byte, at int) error) error {
	for at := 0; at < head.DataLen(); at += partSize {
		b := make([]byte, min(partSize, head.DataLen()-at))
		err := read(b, at)
		if err == nil && !head.VerifyPart(at, b) {
			err = errs.New(errs.Corrupt, "checksum mismatch")
		}
		if err != nil {
			return p.damage(head, off+int64(at), err)
		}
		tombstone := head.Tombstone()
		for _, dead := range p.how.deadBlocks(head, at, len(b)) {
			tombstone.Erase(b[dead-at:][:record.BlockSize])
		}
		if err := p.pack(ofData, off+int64(at), b); err != nil {
			return err
		}
	}
	return nil
}

// copyChunks copies a record's data chunks without recompressing them. While another record is
// being repaired, it copies corrupt chunks too, so that two corrupt records cannot block each
// other's repair.
func (p *packer) take(from *packed, off int64, head record.Record, healing bool) error {
	for i := from.dataAt(off); i < len(from.data) && int64(from.data[i].off) < off+int64(head.DataLen()); i++ {
		b, err := from.stored(from.data[i])
		if err != nil && !healing {
			return p.damage(head, int64(from.data[i].off), err)
		}
		if err := p.put(ofData, from.data[i], b); err != nil {
			return err
		}
	}
	return nil
}

func (p *packer) damage(head record.Record, off int64, err error) *Damage {
	return &Damage{LSN: LSN(head.Position()), Err: errs.Wrap(errs.Corrupt, err, "%v: data at offset %d", p.from, off)}
}

func (p *packer) endHeads() error {
	if len(p.heads) == 0 {
		return nil
	}
	err := p.pack(ofHeads, p.headsAt, p.heads)
	p.heads = p.heads[:0]
	return err
}

// compress writes a chunk, compressed if that makes it smaller.
func (p *packer) pack(kind int, off int64, b []byte) error {
	small := p.zstd.EncodeAll(b, nil)
	if len(small) >= len(b) {
		small = b
	}
	return p.put(kind, part{off: uint32(off), size: uint32(len(b)), sum: crc32.Checksum(small, castagnoli)}, small)
}

// put writes the stored form of a chunk and adds it to the table.
func (p *packer) put(kind int, q part, b []byte) error {
	if err := p.how.Pace(int(q.size)); err != nil {
		return err
	}
	q.at, q.inner = uint32(p.size+int64(len(p.buf))), uint32(len(b))
	p.table[kind] = append(p.table[kind], q)
	p.buf = append(p.buf, b...)
	if len(p.buf) < scanAhead {
		return nil
	}
	return p.flush()
}

// flush extends the output file and writes the buffer to it.
func (p *packer) flush() error {
	size := p.size + int64(len(p.buf))
	if p.first == nil {
		f, err := p.dir.Create(packName, size)
		if err != nil {
			return err
		}
		p.first = f
		err = f.WriteAt(0, p.buf)
		p.size, p.buf = size, p.buf[:0]
		return err
	}
	f, err := p.dir.OpenWrite(packName, size)
	if err != nil {
		return err
	}
	err = errors.Join(f.WriteAt(p.size, p.buf), f.Close())
	p.size, p.buf = size, p.buf[:0]
	return err
}

// finish writes the table and the headers, and makes the file durable.
func (p *packer) finish(header []byte) error {
	if err := p.endHeads(); err != nil {
		return err
	}
	at := p.size + int64(len(p.buf))
	var table []byte
	for _, parts := range p.table {
		for _, q := range parts {
			table = q.encode(table)
		}
	}
	p.buf = append(p.buf, table...)
	if err := p.flush(); err != nil {
		return err
	}
	le := binary.LittleEndian
	b := make([]byte, packedHeader)
	le.PutUint32(b[4:], crc32.Checksum(table, castagnoli))
	le.PutUint32(b[8:], uint32(len(p.table[ofHeads])))
	le.PutUint32(b[12:], uint32(len(p.table[ofData])))
	le.PutUint64(b[16:], uint64(at))
	le.PutUint32(b, crc32.Checksum(b[4:], castagnoli))
	f, err := p.dir.OpenWrite(packName, p.size)
	if err != nil {
		return err
	}
	return errors.Join(f.WriteAt(0, header, b), f.Persist(), f.Close(), p.first.Persist())
}

func (p *packer) close() error {
	if p.first == nil {
		return nil
	}
	return p.first.Close()
}
