package versionlog

import (
	"encoding/binary"
	"hash/crc32"
	"io"
	"slices"
	"sort"
	"sync"

	"github.com/klauspost/compress/zstd"

	"dfs/internal/leaf/errs"
	"dfs/nvm"
	"dfs/versionlog/record"
)

// A compacted segment is stored as independently compressed frames, without its dead data:
//
//	  0  64  segment header, with format 2 or 3
//	 64   4  CRC-32C of bytes 68 to 128
//	 68   4  CRC-32C of the frame table
//	 72   4  number of metadata frames
//	 76   4  number of data frames
//	 80   8  file offset of the frame table
//	 88   4  bytes of data before compression, without the erased ones
//	 92   4  bytes in the data frames
//	 96  32  zero
//	128      frames
//	         frame table: metadata frames, then data frames, each sorted by segment offset
//
// A metadata frame holds the metadata of consecutive records, each padded to a multiple of 64
// bytes. A data frame holds up to dataFrameSize bytes of one record's data, so corrupt data never
// affects metadata and can be repaired record by record. A frame that is stored in fewer bytes than
// its length is compressed with zstd. In a sparse segment (format 3), dropped records read as padding.
//
// The two counts of bytes serve only reports and estimates. Release 0.1.0 ignores them, and writes
// zeros.
const (
	compactedHeaderSize = 64       // follows the segment header
	dataFrameSize       = 32 << 10 // bounds the decompression work of a small read
	metadataFrameSize   = 32 << 10 // approximate
	entrySize           = 20
)

// dataSizes has the counts of bytes in the header of a compacted segment.
type dataSizes struct{ data, stored int64 }

// decodeDataSizes reads the bytes after the segment header. It returns zeros if they are corrupt.
func decodeDataSizes(b []byte) dataSizes {
	if !isCompactedHeader(b) {
		return dataSizes{}
	}
	le := binary.LittleEndian
	return dataSizes{data: int64(le.Uint32(b[24:])), stored: int64(le.Uint32(b[28:]))}
}

func isCompactedHeader(b []byte) bool {
	return len(b) == compactedHeaderSize && binary.LittleEndian.Uint32(b) == crc32.Checksum(b[4:], castagnoli)
}

// compactedSizes is what a Log remembers of each compacted segment.
type compactedSizes struct {
	file int64 // bytes
	dataSizes
}

// frame is an entry of the frame table. It is encoded as five little-endian uint32s.
type frame struct {
	off        uint32 // offset in the uncompacted segment
	size       uint32
	fileOff    uint32 // offset in the file
	storedSize uint32 // length in the file; sum is the CRC-32C of those bytes
	sum        uint32
}

func (p frame) encode(b []byte) []byte {
	for _, v := range [...]uint32{p.off, p.size, p.fileOff, p.storedSize, p.sum} {
		b = binary.LittleEndian.AppendUint32(b, v)
	}
	return b
}

func (q frame) end() int64 { return int64(q.off) + int64(q.size) }

func decodeFrame(b []byte) frame {
	le := binary.LittleEndian
	return frame{
		off: le.Uint32(b), size: le.Uint32(b[4:]), fileOff: le.Uint32(b[8:]),
		storedSize: le.Uint32(b[12:]), sum: le.Uint32(b[16:]),
	}
}

// compactedFile presents a compacted segment in the uncompacted layout: records at their original
// offsets, and padding in place of dropped data.
type compactedFile struct {
	nvm.File
	start          LSN
	size           int64 // uncompacted segment size
	sparse         bool  // some records were dropped entirely
	sizes          dataSizes
	zstd           *zstd.Decoder
	metadata, data []frame

	mu           sync.Mutex // guards the fields below, which cache the last frame of each kind
	runs         []run
	lastMetadata int
	last         []byte
	lastData     int
}

// A run is a byte string at an offset of the uncompacted segment.
type run struct {
	off int64
	b   []byte
}

// newDecoder returns a decoder whose output is limited to the capacity of the destination buffer.
func newDecoder() (*zstd.Decoder, error) {
	return zstd.NewReader(nil, zstd.WithDecoderLowmem(true), zstd.WithDecodeAllCapLimit(true),
		zstd.WithDecoderMaxWindow(maxFrameSize))
}

// openSegment opens a plain or compacted segment for reading.
func openSegment(dir nvm.Dir, number uint64, size int64, dec *zstd.Decoder) (nvm.File, error) {
	f, err := dir.Open(segmentName(number))
	if err != nil {
		return nil, err
	}
	b := make([]byte, headerSize+compactedHeaderSize)
	n, err := f.ReadAt(b, 0)
	if err != nil && err != io.EOF {
		_ = f.Close()
		return nil, err
	}
	s, _, err := decodeSegment(b[:n])
	if err != nil || !s.compacted {
		return f, nil // any corruption surfaces when the file is read
	}
	p := &compactedFile{
		File: f, start: LSN(number) * LSN(size), size: size, sparse: s.sparse, zstd: dec,
		lastMetadata: -1, lastData: -1,
	}
	if err := p.load(b[headerSize:n]); err != nil {
		_ = f.Close()
		return nil, errs.Wrap(errs.KindOf(err), err, "%v", f)
	}
	return p, nil
}

// isEmpty reports whether compaction has left nothing of a segment that anybody needs.
func isEmpty(f nvm.File) bool {
	p, ok := f.(*compactedFile)
	return ok && p.sparse && len(p.data) == 0
}

// firstFrom returns the offset of the first record at or after off, a current or former record
// boundary. After compaction such a boundary may be in the middle of padding.
func (l *Log) firstFrom(f nvm.File, number uint64, off int64) (int64, error) {
	p, ok := f.(*compactedFile)
	if !ok || off <= headerSize {
		return max(off, headerSize), nil
	}
	begin := int64(headerSize)
	first := l.size
	if i := p.metadataAfter(off); i > 0 {
		begin = int64(p.metadata[i-1].off) // skip earlier frames, which may be corrupt
	}
	err := l.metadataWindow(f, number).scanMetadata(begin, l.size, func(at int64, _ record.Record, _ int) bool {
		if at >= off {
			first = at
		}
		return at < off
	})
	return first, err
}

// checkNotDropped fails with errs.Stale if sparse compaction dropped the record at lsn.
func checkNotDropped(f nvm.File, lsn LSN) error {
	p, ok := f.(*compactedFile)
	if !ok || !p.sparse {
		return nil
	}
	b := make([]byte, headerSize)
	if err := p.readMetadata(b, int64(lsn-p.start)); err != nil {
		return err
	}
	if isZero(b) || record.Kind(b[58]) == record.Pad {
		return errs.New(errs.Stale, "read record at LSN %d: record was garbage-collected", lsn)
	}
	return nil
}

// load reads and verifies the frame table. b holds the bytes after the segment header.
func (p *compactedFile) load(b []byte) error {
	le := binary.LittleEndian
	if !isCompactedHeader(b) {
		return errs.New(errs.Corrupt, "compacted segment header fails its checksum")
	}
	p.sizes = decodeDataSizes(b)
	metadata := int64(le.Uint32(b[8:]))
	data := int64(le.Uint32(b[12:]))
	at := int64(le.Uint64(b[16:]))
	if maxBytes := p.size / record.Align; metadata > maxBytes || data > maxBytes || at < 0 || at > 2*p.size {
		return errs.New(errs.Corrupt, "invalid compacted segment header: %d metadata and %d data frames",
			metadata, data)
	}
	table := make([]byte, (metadata+data)*entrySize)
	if n, err := p.File.ReadAt(table, at); n < len(table) && err != io.EOF {
		return err
	}
	if le.Uint32(b[4:]) != crc32.Checksum(table, castagnoli) {
		return errs.New(errs.Corrupt, "frame table at offset %d fails its checksum", at)
	}
	all := make([]frame, metadata+data)
	for i := range all {
		all[i] = decodeFrame(table[i*entrySize:])
	}
	p.metadata = all[:metadata:metadata]
	p.data = all[metadata:]
	return p.check()
}

// check verifies that the frames are sorted, aligned and in bounds, as readers assume.
func (p *compactedFile) check() error {
	for _, frames := range [][]frame{p.metadata, p.data} {
		end := int64(headerSize)
		for _, q := range frames {
			if int64(q.off) < end || q.off%record.Align != 0 || q.size == 0 || q.end() > p.size ||
				q.storedSize > q.size || q.size > maxFrameSize {
				return errs.New(errs.Corrupt, "invalid frame of %d bytes (%d stored) for offset %d",
					q.size, q.storedSize, q.off)
			}
			end = q.end()
		}
	}
	return nil
}

// maxFrameSize bounds the length of a frame. A metadata frame can exceed metadataFrameSize by the
// metadata of its last record.
const maxFrameSize = metadataFrameSize + record.HeaderSize + record.MaxOp +
	4*(record.MaxData/record.BlockSize) + record.Align

// ReadAt reads from the uncompacted layout.
func (p *compactedFile) ReadAt(b []byte, off int64) (int, error) {
	n := int(max(0, min(int64(len(b)), p.size-off)))
	for done := 0; done < n; {
		got, err := p.read(b[done:n], off+int64(done))
		if err != nil {
			return done, err
		}
		done += got
	}
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

// dataAt returns the index of the first data frame that ends after off.
func (p *compactedFile) dataAt(off int64) int {
	return sort.Search(len(p.data), func(i int) bool { return p.data[i].end() > off })
}

// metadataAfter returns the index of the first metadata frame that starts after off.
func (p *compactedFile) metadataAfter(off int64) int {
	return sort.Search(len(p.metadata), func(i int) bool { return int64(p.metadata[i].off) > off })
}

// read reads from off up to the next start or end of a data frame.
func (p *compactedFile) read(b []byte, off int64) (int, error) {
	if i := p.dataAt(off); i < len(p.data) {
		q := p.data[i]
		switch at := off - int64(q.off); {
		case at < 0:
			b = b[:min(int64(len(b)), -at)]
		case q.storedSize == q.size:
			return p.readStored(q, b[:min(len(b), int(int64(q.size)-at))], at)
		case at == 0 && len(b) >= int(q.size):
			return int(q.size), p.decompress(q, b[:q.size:q.size])
		default:
			piece, err := p.loadData(i)
			if err != nil {
				return 0, err
			}
			return copy(b, piece[at:]), nil
		}
	}
	return len(b), p.readMetadata(b, off)
}

// readStored reads from an uncompressed data frame without verifying it. Callers verify data
// against the record's block checksums.
func (p *compactedFile) readStored(q frame, b []byte, at int64) (int, error) {
	n, err := p.File.ReadAt(b, int64(q.fileOff)+at)
	if err == io.EOF {
		err = errs.New(errs.Corrupt, "%v is truncated at offset %d, inside a frame",
			p.File, int64(q.fileOff)+at+int64(n))
	}
	return n, err
}

// loadData returns the decompressed contents of data frame i, and caches them.
func (p *compactedFile) loadData(i int) ([]byte, error) {
	p.mu.Lock()
	piece := p.last
	have := p.lastData == i
	p.mu.Unlock()
	if have {
		return piece, nil
	}
	piece, err := p.content(p.data[i])
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last = piece
	p.lastData = i
	return piece, nil
}

// readFrame reads and verifies the stored bytes of a frame. If they are corrupt, b has them
// nonetheless.
func (p *compactedFile) readFrame(q frame, b []byte) error {
	if n, err := p.File.ReadAt(b, int64(q.fileOff)); n < len(b) {
		if err == nil || err == io.EOF {
			err = errs.New(errs.Corrupt, "%v is truncated at offset %d, inside a frame",
				p.File, int64(q.fileOff)+int64(n))
		}
		return err
	}
	if got := crc32.Checksum(b, castagnoli); got != q.sum {
		return errs.New(errs.Corrupt, "%v at offset %d: %d bytes have checksum %08x, want %08x",
			p.File, q.fileOff, q.storedSize, got, q.sum)
	}
	return nil
}

// content returns the verified, decompressed contents of a frame.
func (p *compactedFile) content(q frame) ([]byte, error) {
	b := make([]byte, q.size)
	if q.storedSize == q.size {
		return b, p.readFrame(q, b)
	}
	return b, p.decompress(q, b)
}

var frameBufs = sync.Pool{New: func() any { return new([]byte) }}

// decompress fills b with the verified contents of a compressed frame. The length and the capacity
// of b must be the size of the frame.
func (p *compactedFile) decompress(q frame, b []byte) error {
	stored := frameBufs.Get().(*[]byte)
	defer frameBufs.Put(stored)
	*stored = slices.Grow((*stored)[:0], int(q.storedSize))[:q.storedSize]
	if err := p.readFrame(q, *stored); err != nil {
		return err
	}
	out, err := p.zstd.DecodeAll(*stored, b[:0])
	if err != nil || len(out) != len(b) {
		return errs.New(errs.Corrupt, "%v at offset %d: %d bytes do not decompress to %d: %v",
			p.File, q.fileOff, q.storedSize, q.size, err)
	}
	if &out[0] != &b[0] {
		copy(b, out)
	}
	return nil
}

// readMetadata fills b with the record metadata and Pad headers at off, and zeros in between.
func (p *compactedFile) readMetadata(b []byte, off int64) error {
	clear(b)
	end := off + int64(len(b))
	for i := max(0, p.metadataAfter(off)-1); i < len(p.metadata) && int64(p.metadata[i].off) < end; i++ {
		runs, err := p.runsOf(i)
		if err != nil {
			return err
		}
		first := sort.Search(len(runs), func(i int) bool { return runs[i].off+int64(len(runs[i].b)) > off })
		for _, r := range runs[first:] {
			if r.off >= end {
				break
			}
			if r.off < off {
				copy(b, r.b[off-r.off:])
			} else {
				copy(b[r.off-off:], r.b)
			}
		}
	}
	return nil
}

// runsOf returns the runs of metadata frame i, and caches them.
func (p *compactedFile) runsOf(i int) ([]run, error) {
	p.mu.Lock()
	runs := p.runs
	have := p.lastMetadata == i
	p.mu.Unlock()
	if have {
		return runs, nil
	}
	b, err := p.content(p.metadata[i])
	if err != nil {
		return nil, err
	}
	end := p.size
	if i+1 < len(p.metadata) {
		end = int64(p.metadata[i+1].off)
	}
	if runs, err = p.expand(b, int64(p.metadata[i].off), end); err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "%v at offset %d", p.File, p.metadata[i].fileOff)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.runs = runs
	p.lastMetadata = i
	return runs, nil
}

// expand places the record metadata in b at its offsets in [at, end), and generates Pad headers for
// the gaps.
func (p *compactedFile) expand(b []byte, at, end int64) ([]run, error) {
	var runs []run
	fill := func(to int64) {
		if to > at {
			h := record.Header{Position: uint64(p.start) + uint64(at), Durable: unknownLag}
			runs = append(runs, run{at, record.PadHeader(int(to-at), h)})
		}
	}
	for len(b) > 0 {
		meta, err := record.ParseMetadata(b)
		if err != nil {
			return nil, err
		}
		size, err := record.PeekSize(meta)
		n := meta.DataOffset()
		off := int64(meta.Position() - uint64(p.start))
		if err != nil || n > len(b) || off < at || off%record.Align != 0 || off > end-int64(size) {
			return nil, errs.New(errs.Corrupt, "misplaced metadata of %d bytes for LSN %d", n, meta.Position())
		}
		fill(off)
		runs = append(runs, run{off, b[:n:n]})
		at = off + int64(size)
		b = b[n:]
	}
	fill(end)
	return runs, nil
}

// metadataOf wraps a compacted segment so that reads skip its data frames. It returns a plain
// segment unchanged.
func metadataOf(f nvm.File) nvm.File {
	if p, ok := f.(*compactedFile); ok {
		return metadataFile{p}
	}
	return f
}

type metadataFile struct{ *compactedFile }

// ReadAt reads zeros in place of data.
func (h metadataFile) ReadAt(b []byte, off int64) (int, error) {
	n := int(max(0, min(int64(len(b)), h.size-off)))
	if err := h.readMetadata(b[:n], off); err != nil {
		return 0, err
	}
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}
