package versionlog

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"

	"github.com/klauspost/compress/zstd"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/versionlog/record"
)

// compactTempName is the output file of a compaction. When complete, it is renamed over the
// segment.
const compactTempName = "packing"

// A compaction must be estimated to free 1/minGainOfFile of the segment's current file and
// 1/minGainOfSegment of the segment size (4 KiB of 64 MiB).
const (
	minGainOfFile    = 4
	minGainOfSegment = 1 << 14
)

// metadataRatio is the factor by which record metadata is expected to compress.
const metadataRatio = 4

// CompactOptions controls Compact, which requires Live and Throttle.
type CompactOptions struct {
	// Live reports whether the data of the record at an LSN is still needed. For a Copy it is
	// called with the LSN of the original.
	Live func(LSN) bool
	// LiveBlock reports whether the block at a byte offset in the data of a live record is needed.
	// The others are erased (see record.Tombstone). If it is nil, all are needed.
	LiveBlock func(lsn LSN, off int) bool
	// LiveRanges, if it is set and reports that it knows them, returns the needed parts of a live
	// record's data in ascending order. The rest is erased, also within blocks (record.MinErase).
	LiveRanges func(LSN) (live []Range, known bool)
	// Force compacts the segment however little that frees.
	Force bool
	// Sparse also drops the metadata of records without live data. See Log.CompactionHorizon.
	Sparse bool
	// Throttle is called with the size of each frame that is copied, and may block. An error aborts
	// the compaction.
	Throttle func(bytes int) error
}

// Compactable returns the segments that may be compacted, oldest first: those that are fully
// durable, hold no version after upTo, and are not active.
func (l *Log) Compactable(upTo ids.Version) (numbers []uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := 1; i < len(l.segs) && l.segs[i].maxVersion <= upTo && l.start(l.segs[i].number) < l.durable; i++ {
		numbers = append(numbers, l.segs[i-1].number)
	}
	return numbers
}

// CompactionHorizon returns the LSN from which the log has every record, and the greatest version
// before it. It returns 0, 0 if no record was ever dropped.
func (l *Log) CompactionHorizon() (from LSN, after ids.Version) {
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
func (l *Log) SegmentEndTime(number uint64) hlc.Timestamp {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.segs[number-l.segs[0].number+1].lastTimestamp
}

// SegmentAround returns the LSNs at which the segment of lsn begins and ends. Scan can start at either in
// any log.
func (l *Log) SegmentAround(lsn LSN) (from, to LSN) {
	return l.start(l.number(lsn)), l.start(l.number(lsn) + 1)
}

// SegmentBounds returns the LSN range [from, to) of a segment.
func (l *Log) SegmentBounds(number uint64) (from, to LSN) {
	return l.start(number), l.start(number + 1)
}

// Compact performs log compaction: it rewrites a segment without its dead data, if that frees
// enough space, and returns the bytes freed. The segment must be one that Compactable returned.
// LSNs do not change; records that lose their data become Reclaimed. final reports that there is
// nothing more to gain while the same LSNs of the segment stay live.
//
// If live data is corrupt or unreadable, Compact returns a *CorruptionError, and the record must be
// repaired first.
func (l *Log) Compact(number uint64, opts CompactOptions) (freed int64, final bool, err error) {
	l.compactMu.Lock()
	defer l.compactMu.Unlock()
	w, err := l.EstimateCompaction(number, opts)
	if err != nil {
		return 0, false, err
	}
	worth := w.Size-w.Compacted >= max(w.Size/minGainOfFile, l.size/minGainOfSegment)
	if !worth && !opts.Force && !l.justSealed(number) {
		return 0, !w.Copies, nil
	}
	size, err := l.rewriteSegment(number, w.Compacted, opts, nil)
	if err != nil {
		return 0, false, err
	}
	return w.Size - size, !w.Copies, nil
}

// CompactionEstimate describes what compacting a segment would gain. Sizes are bytes on disk.
type CompactionEstimate struct {
	Size      int64 // current size
	Compacted int64 // estimated size after compaction
	Dead      int64 // gain from dead data, as opposed to padding or compression
	Copies    bool  // the segment has Copy records, whose liveness depends on LSNs outside it
}

// EstimateCompaction scans the metadata of a segment, which may be the active one, and estimates
// the result of Compact.
func (l *Log) EstimateCompaction(number uint64, opts CompactOptions) (CompactionEstimate, error) {
	f, err := l.reader.acquire(number)
	if err != nil {
		return CompactionEstimate{}, err
	}
	defer l.reader.release(f)
	p, _ := f.File.(*compactedFile)
	w := CompactionEstimate{Size: l.size}
	var metaBytes, keptMeta int64
	var data dataEstimate
	stop := min(l.size, int64(l.End()-l.start(number)))
	err = l.metadataWindow(f.File, number).scanMetadata(headerSize, stop, func(off int64, r record.Record, _ int) bool {
		if r.Kind() == record.Pad {
			return true
		}
		live := isLive(r, opts.Live)
		metaBytes += int64(r.DataOffset())
		if live || !opts.Sparse || off == headerSize {
			keptMeta += int64(r.DataOffset())
		}
		if !r.MetadataOnly() {
			w.Copies = w.Copies || r.Kind() == record.Copy
			data.add(opts, p, off, r, live)
		}
		return true
	})
	w.Compacted = data.kept(p)
	w.Dead = data.stored - w.Compacted
	metadata := metaBytes / metadataRatio
	if p != nil {
		metadata = 0
		for _, q := range p.metadata {
			metadata += int64(q.storedSize)
		}
		w.Size, _ = l.compactedSize(number)
	}
	kept := prorate(metadata, keptMeta, metaBytes)
	w.Compacted += kept
	w.Dead = w.Dead + metadata - kept
	return w, err
}

// MetadataBytes returns the disk usage of the record metadata in a compacted segment. It returns 0
// for a segment that is not compacted, is already sparse, or cannot be read.
func (l *Log) MetadataBytes(number uint64) (bytes int64) {
	l.mu.Lock()
	s := l.segs[number-l.segs[0].number]
	l.mu.Unlock()
	if !s.compacted || s.sparse {
		return 0
	}
	f, err := l.reader.acquire(number)
	if err != nil {
		return 0
	}
	defer l.reader.release(f)
	if p, ok := f.File.(*compactedFile); ok {
		for _, q := range p.metadata {
			bytes += int64(q.storedSize)
		}
	}
	return bytes
}

// A dataEstimate adds up the data of a segment, in bytes.
type dataEstimate struct {
	stored int64 // on the disk now
	live   int64 // before compression

	// The frame table does not say whether the dead blocks of a frame have been erased already.
	// least remains on the disk if they have not, and most if they have.
	least, most int64
}

// add counts the record at off. p is nil unless the segment is compacted.
func (e *dataEstimate) add(opts CompactOptions, p *compactedFile, off int64, r record.Record, live bool) {
	for at := 0; at < r.DataLen(); at += dataFrameSize {
		size := min(dataFrameSize, r.DataLen()-at)
		now := size
		if p != nil {
			if i := p.dataAt(off + int64(r.DataOffset()+at)); i < len(p.data) {
				now = int(p.data[i].storedSize)
			}
		}
		e.stored += int64(now)
		if !live {
			continue
		}
		liveBytes := size - len(opts.deadBlocks(r, at, size))*record.BlockSize
		e.live += int64(liveBytes)
		e.least += int64(now * liveBytes / size)
		// A smaller difference is what remains of blocks that were erased before.
		if now-liveBytes > record.BlockSize*3/4 {
			now = liveBytes
		}
		e.most += int64(now)
	}
}

// kept estimates what remains on the disk after a compaction.
//
// Suppose that a segment has shrunk to a third, and that half of the blocks in each frame die.
// Every frame is still smaller than its live blocks, so the frames alone show no gain. But the
// header says how much data the segment had.
func (e *dataEstimate) kept(p *compactedFile) int64 {
	if p == nil || p.sizes.data == 0 {
		return e.most
	}
	return min(e.most, max(e.least, prorate(e.stored, e.live, p.sizes.data)))
}

// deadBlocks returns the offsets of the dead whole blocks in [from, from+size) of a live record's
// data. from is a multiple of the block size.
func (opts CompactOptions) deadBlocks(r record.Record, from, size int) (offsets []int) {
	if opts.LiveBlock == nil {
		return nil
	}
	for at := from; at+record.BlockSize <= from+size; at += record.BlockSize {
		if !isLive(r, func(lsn LSN) bool { return opts.LiveBlock(lsn, at) }) {
			offsets = append(offsets, at)
		}
	}
	return offsets
}

// prorate returns n * part / whole.
func prorate(n, part, whole int64) int64 {
	if part == whole {
		return n
	}
	return int64(float64(n) * float64(part) / float64(whole))
}

// isLive reports whether a record's data is live. A Copy is live if its original is.
func isLive(r record.Record, live func(LSN) bool) bool {
	if r.Kind() != record.Copy {
		return live(LSN(r.Position()))
	}
	original, err := CopiedFrom(r)
	return err != nil || live(original)
}

// A patch replaces the corrupt data of the record at lsn.
type patch struct {
	lsn  LSN
	data []byte
}

// replace writes the compacted form of a segment, applying fix if it is not nil, and renames it
// over the original. l.compactMu must be held.
func (l *Log) replace(f nvm.File, number uint64, opts CompactOptions, fix *patch) (size int64, err error) {
	p := &compactor{dir: l.dir, src: f, opts: opts, buf: make([]byte, headerSize+compactedHeaderSize)}
	if err := l.removeIfExists(compactTempName); err != nil {
		return 0, err
	}
	if p.zstd, err = newEncoder(); err != nil {
		return 0, err
	}
	w := l.metadataWindow(f, number)
	if scanErr := w.scanMetadata(headerSize, l.size, func(off int64, r record.Record, _ int) bool {
		if r.Kind() != record.Pad {
			err = p.add(off, r, isLive(r, opts.Live), fix)
		}
		return err == nil
	}); err == nil {
		err = scanErr
	}
	l.mu.Lock()
	s := l.segs[number-l.segs[0].number]
	l.mu.Unlock()
	s.compacted = true
	s.sparse = s.sparse || opts.Sparse
	if from, compacted := f.(*compactedFile); compacted && fix != nil {
		p.sizes.data = from.sizes.data // copyFrames cannot tell what was erased
	}
	if err == nil {
		err = p.finish(s.encode(l.size))
	}
	if closeErr := p.close(); err == nil {
		err = closeErr
	}
	if err == nil {
		err = l.dir.Rename(compactTempName, segmentName(number))
	}
	if err != nil {
		_ = l.dir.Remove(compactTempName) // on failure the next compaction removes it
		return 0, err
	}
	if err := l.dir.Sync(); err != nil {
		return 0, l.fail(err)
	}
	l.finder.mu.Lock()
	l.reader.invalidate(number)
	delete(l.finder.tables, number) // samples may point at dropped records
	l.finder.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.compacted[number] = compactedSizes{file: p.size, dataSizes: p.sizes}
	l.segs = slices.Clone(l.segs) // readers use the old slice without the lock
	l.segs[number-l.segs[0].number] = s
	return p.size, nil
}

func newEncoder() (*zstd.Encoder, error) {
	return zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithWindowSize(dataFrameSize), zstd.WithEncoderCRC(false), zstd.WithLowerEncoderMem(true))
}

// compactor writes a compacted segment.
type compactor struct {
	dir   nvm.Dir
	src   nvm.File // source segment
	opts  CompactOptions
	zstd  *zstd.Encoder
	first nvm.File // first handle of the output; its Persist reports all writeback errors
	size  int64    // bytes written to the output
	buf   []byte   // output that is not written yet
	sizes dataSizes

	metadata    []byte // contents of the next metadata frame
	metadataOff int64
	table       [2][]frame // indexed by metadataFrame and dataFrame
}

const (
	metadataFrame = 0
	dataFrame     = 1
)

// add copies the record at off to the output, without its data unless it is live.
func (p *compactor) add(off int64, meta record.Record, live bool, fix *patch) error {
	// the first record stays, so that a metadata frame covers the start of the segment
	if p.opts.Sparse && !live && off > headerSize {
		return nil
	}
	full := meta.DataLen() > 0 && !meta.MetadataOnly()
	if meta.DataLen() > 0 && !live {
		meta = meta.AsReclaimed()
		full = false
	}
	if len(p.metadata) == 0 {
		p.metadataOff = off
	}
	at := meta.DataOffset()
	p.metadata = append(p.metadata, meta[:min(len(meta), at)]...)
	p.metadata = append(p.metadata, make([]byte, at-min(len(meta), at))...)
	if len(p.metadata) >= metadataFrameSize {
		if err := p.flushMetadata(); err != nil {
			return err
		}
	}
	switch from, compacted := p.src.(*compactedFile); {
	case !full:
		return nil
	case fix != nil && uint64(fix.lsn) == meta.Position():
		return p.addData(off+int64(at), meta, func(b []byte, at int) error {
			copy(b, fix.data[at:])
			return nil
		})
	case compacted && len(p.opts.deadRanges(meta)) == 0:
		return p.copyFrames(from, off+int64(at), meta, fix != nil)
	}
	return p.addData(off+int64(at), meta, func(b []byte, at int) error {
		_, err := p.src.ReadAt(b, off+int64(meta.DataOffset()+at))
		return err
	})
}

// addData verifies a record's data, erases its dead parts and writes it to the output.
func (p *compactor) addData(off int64, meta record.Record, read func(b []byte, at int) error) error {
	tombstone := meta.Tombstone()
	dead := p.opts.deadRanges(meta)
	for at := 0; at < meta.DataLen(); at += dataFrameSize {
		b := make([]byte, min(dataFrameSize, meta.DataLen()-at))
		err := read(b, at)
		if err == nil && !meta.VerifyPart(at, b) {
			err = errs.New(errs.Corrupt, "checksum mismatch")
		}
		if err != nil {
			return p.corruption(meta, off+int64(at), err)
		}
		for ; len(dead) > 0 && dead[0].From < at+len(b); dead = dead[1:] {
			if from, to := dead[0].From-at, dead[0].To-at; !tombstone.Covers(b, from, to) {
				tombstone.EraseRange(b[from:to])
			}
		}
		p.sizes.data += int64(len(b))
		for _, erased := range tombstone.Ranges(b) {
			p.sizes.data -= int64(erased.To - erased.From)
		}
		if err := p.compress(dataFrame, off+int64(at), b); err != nil {
			return err
		}
	}
	return nil
}

// copyFrames copies a record's data frames without recompressing them. While another record is
// being repaired, it copies corrupt frames too, so that two corrupt records cannot block each
// other's repair.
func (p *compactor) copyFrames(from *compactedFile, off int64, meta record.Record, repairing bool) error {
	for i := from.dataAt(off); i < len(from.data) && int64(from.data[i].off) < off+int64(meta.DataLen()); i++ {
		b := make([]byte, from.data[i].storedSize)
		err := from.readFrame(from.data[i], b)
		if err != nil && !repairing {
			return p.corruption(meta, int64(from.data[i].off), err)
		}
		p.sizes.data += int64(from.data[i].size)
		if err := p.put(dataFrame, from.data[i], b); err != nil {
			return err
		}
	}
	return nil
}

func (p *compactor) corruption(meta record.Record, off int64, err error) *CorruptionError {
	return &CorruptionError{
		LSN: LSN(meta.Position()), Err: errs.Wrap(errs.Corrupt, err, "%v: data at offset %d", p.src, off),
	}
}

func (p *compactor) flushMetadata() error {
	if len(p.metadata) == 0 {
		return nil
	}
	err := p.compress(metadataFrame, p.metadataOff, p.metadata)
	p.metadata = p.metadata[:0]
	return err
}

// compress writes a frame, compressed if that makes it smaller.
func (p *compactor) compress(kind int, off int64, b []byte) error {
	small := p.zstd.EncodeAll(b, nil)
	if len(small) >= len(b) {
		small = b
	}
	return p.put(kind, frame{off: uint32(off), size: uint32(len(b)), sum: crc32.Checksum(small, castagnoli)}, small)
}

// put writes the stored form of a frame and adds it to the table.
func (p *compactor) put(kind int, q frame, b []byte) error {
	if err := p.opts.Throttle(int(q.size)); err != nil {
		return err
	}
	q.fileOff = uint32(p.size + int64(len(p.buf)))
	q.storedSize = uint32(len(b))
	p.table[kind] = append(p.table[kind], q)
	if kind == dataFrame {
		p.sizes.stored += int64(len(b))
	}
	p.buf = append(p.buf, b...)
	if len(p.buf) < scanAhead {
		return nil
	}
	return p.flush()
}

// flush extends the output file and writes the buffer to it.
func (p *compactor) flush() error {
	size := p.size + int64(len(p.buf))
	if p.first == nil {
		f, err := p.dir.Create(compactTempName, size)
		if err != nil {
			return err
		}
		p.first = f
		err = f.WriteAt(0, p.buf)
		p.size = size
		p.buf = p.buf[:0]
		return err
	}
	f, err := p.dir.OpenWrite(compactTempName, size)
	if err != nil {
		return err
	}
	err = errors.Join(f.WriteAt(p.size, p.buf), f.Close())
	p.size = size
	p.buf = p.buf[:0]
	return err
}

// finish writes the table and the headers, and makes the file durable.
func (p *compactor) finish(header []byte) error {
	if err := p.flushMetadata(); err != nil {
		return err
	}
	at := p.size + int64(len(p.buf))
	var table []byte
	for _, frames := range p.table {
		for _, q := range frames {
			table = q.encode(table)
		}
	}
	p.buf = append(p.buf, table...)
	if err := p.flush(); err != nil {
		return err
	}
	le := binary.LittleEndian
	b := make([]byte, compactedHeaderSize)
	le.PutUint32(b[4:], crc32.Checksum(table, castagnoli))
	le.PutUint32(b[8:], uint32(len(p.table[metadataFrame])))
	le.PutUint32(b[12:], uint32(len(p.table[dataFrame])))
	le.PutUint64(b[16:], uint64(at))
	le.PutUint32(b[24:], uint32(p.sizes.data))
	le.PutUint32(b[28:], uint32(p.sizes.stored))
	le.PutUint32(b, crc32.Checksum(b[4:], castagnoli))
	f, err := p.dir.OpenWrite(compactTempName, p.size)
	if err != nil {
		return err
	}
	return errors.Join(f.WriteAt(0, header, b), f.Persist(), f.Close(), p.first.Persist())
}

func (p *compactor) close() error {
	if p.first == nil {
		return nil
	}
	return p.first.Close()
}
