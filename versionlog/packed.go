package versionlog

import (
	"encoding/binary"
	"hash/crc32"
	"io"
	"sort"
	"sync"

	"github.com/klauspost/compress/zstd"

	"dfs/internal/errs"
	"dfs/nvm"
	"dfs/versionlog/record"
)

// A packed segment is a segment that was written again, smaller: without the data that nobody needs any more, and
// compressed. The file has
//
//	  0  64  the header of the segment, with format 2
//	 64   4  CRC-32C of bytes 68 to 128
//	 68   4  CRC-32C of the table
//	 72   4  how many parts are heads
//	 76   4  how many parts are data
//	 80   8  where the table begins
//	 88  40  zero
//	128      the parts, one behind the other
//	         the table: of each part, heads first and each kind by its place in the segment,
//	         place, length, place in the file, length there, and CRC-32C of what lies there: 4 bytes each
//
// In a segment of format 3 there is filler in the place of whole records that nobody needs any more.
//
// A part of heads has the heads of consecutive records, each filled up to a multiple of 64 bytes. A part of data has up to
// partSize bytes of the data of one record, so that damage to data costs no heads and is repaired record by record. Where a
// part is shorter in the file than in the segment it is a frame of zstd.
const (
	packedHeader = 64       // behind the header of the segment
	partSize     = 32 << 10 // so that a small read unpacks little
	headsSize    = 32 << 10 // of a part of heads, about
	entrySize    = 20
)

// part is an entry of the table.
type part struct {
	off   uint32 // in the segment
	size  uint32
	at    uint32 // in the file
	inner uint32 // size there
	sum   uint32
}

func (p part) encode(b []byte) []byte {
	for _, v := range [...]uint32{p.off, p.size, p.at, p.inner, p.sum} {
		b = binary.LittleEndian.AppendUint32(b, v)
	}
	return b
}

func (q part) end() int64 { return int64(q.off) + int64(q.size) }

func decodePart(b []byte) part {
	le := binary.LittleEndian
	return part{off: le.Uint32(b), size: le.Uint32(b[4:]), at: le.Uint32(b[8:]), inner: le.Uint32(b[12:]), sum: le.Uint32(b[16:])}
}

// packed shows a packed segment as if it were not: heads where they were, filler in place of the data that is gone.
type packed struct {
	nvm.File
	start       LSN
	size        int64 // of the segment
	sparse      bool  // some records are left out
	zstd        *zstd.Decoder
	heads, data []part

	mu        sync.Mutex // guards what was read last
	runs      []run
	lastHeads int
	last      []byte
	lastData  int
}

// run is a place in the segment where something lies.
type run struct {
	off int64
	b   []byte
}

// newDecoder returns a decoder that never makes more than it was given room for.
func newDecoder() (*zstd.Decoder, error) {
	return zstd.NewReader(nil, zstd.WithDecoderLowmem(true), zstd.WithDecodeAllCapLimit(true), zstd.WithDecoderMaxWindow(maxPart))
}

// openSegment opens a segment for reading, packed or not.
func openSegment(dir nvm.Dir, number uint64, size int64, dec *zstd.Decoder) (nvm.File, error) {
	f, err := dir.Open(segmentName(number))
	if err != nil {
		return nil, err
	}
	b := make([]byte, headerSize+packedHeader)
	n, err := f.ReadAt(b, 0)
	if err != nil && err != io.EOF {
		_ = f.Close()
		return nil, err
	}
	s, _, err := decodeSegment(b[:n])
	if err != nil || !s.packed {
		return f, nil // what is wrong with it shows where it is used
	}
	p := &packed{File: f, start: LSN(number) * LSN(size), size: size, sparse: s.sparse, zstd: dec, lastHeads: -1, lastData: -1}
	if err := p.load(b[headerSize:n]); err != nil {
		_ = f.Close()
		return nil, errs.Wrap(errs.KindOf(err), err, "%v", f)
	}
	return p, nil
}

// firstFrom returns where the first record of a segment is from an offset on. In a packed one no record needs to begin where one
// did, or where one ended: there may be filler in the place of all that.
func (l *Log) firstFrom(f nvm.File, number uint64, off int64) (int64, error) {
	p, ok := f.(*packed)
	if !ok || off <= headerSize {
		return max(off, headerSize), nil
	}
	begin, first := int64(headerSize), l.size
	if i := p.headsBehind(off); i > 0 {
		begin = int64(p.heads[i-1].off) // those before may be damaged
	}
	err := l.headWindow(f, number).heads(begin, l.size, func(at int64, _ record.Record, _ int) bool {
		if at >= off {
			first = at
		}
		return at < off
	})
	return first, err
}

// checkThere fails with errs.Stale if a record that began at a position was left out.
func checkThere(f nvm.File, lsn LSN) error {
	p, ok := f.(*packed)
	if !ok || !p.sparse {
		return nil
	}
	b := make([]byte, headerSize)
	if err := p.readHeads(b, int64(lsn-p.start)); err != nil {
		return err
	}
	if isZero(b) || record.Kind(b[58]) == record.Pad {
		return errs.New(errs.Stale, "the record at position %d is gone: no moment needs it that is kept", lsn)
	}
	return nil
}

// load reads the table.
func (p *packed) load(b []byte) error {
	le := binary.LittleEndian
	if len(b) < packedHeader || le.Uint32(b) != crc32.Checksum(b[4:], castagnoli) {
		return errs.New(errs.Corrupt, "the header of a packed segment fails its checksum")
	}
	heads, data, at := int64(le.Uint32(b[8:])), int64(le.Uint32(b[12:])), int64(le.Uint64(b[16:]))
	if most := p.size / record.Align; heads > most || data > most || at < 0 || at > 2*p.size {
		return errs.New(errs.Corrupt, "a packed segment says that it has %d and %d parts", heads, data)
	}
	table := make([]byte, (heads+data)*entrySize)
	if n, err := p.File.ReadAt(table, at); n < len(table) && err != io.EOF {
		return err
	}
	if le.Uint32(b[4:]) != crc32.Checksum(table, castagnoli) {
		return errs.New(errs.Corrupt, "the table at offset %d fails its checksum", at)
	}
	all := make([]part, heads+data)
	for i := range all {
		all[i] = decodePart(table[i*entrySize:])
	}
	p.heads, p.data = all[:heads:heads], all[heads:]
	return p.check()
}

// check makes sure that the rest of the code can rely on the table.
func (p *packed) check() error {
	for _, parts := range [][]part{p.heads, p.data} {
		end := int64(headerSize)
		for _, q := range parts {
			if int64(q.off) < end || q.off%record.Align != 0 || q.size == 0 || q.end() > p.size || q.inner > q.size || q.size > maxPart {
				return errs.New(errs.Corrupt, "the table has a part of %d bytes, %d in the file, for offset %d", q.size, q.inner, q.off)
			}
			end = q.end()
		}
	}
	return nil
}

// maxPart bounds what is read of a part: more heads than headsSize are in one when the last of them is long.
const maxPart = headsSize + record.HeaderSize + record.MaxOp + 4*(record.MaxData/record.BlockSize) + record.Align

// ReadAt reads the segment as it was.
func (p *packed) ReadAt(b []byte, off int64) (int, error) {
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

// dataAt returns the first part of data that ends behind off.
func (p *packed) dataAt(off int64) int {
	return sort.Search(len(p.data), func(i int) bool { return p.data[i].end() > off })
}

// headsBehind returns the first part of heads that begins behind off.
func (p *packed) headsBehind(off int64) int {
	return sort.Search(len(p.heads), func(i int) bool { return int64(p.heads[i].off) > off })
}

// read reads from a part of data, or up to the next one.
func (p *packed) read(b []byte, off int64) (int, error) {
	if i := p.dataAt(off); i < len(p.data) {
		q := p.data[i]
		switch at := off - int64(q.off); {
		case at < 0:
			b = b[:min(int64(len(b)), -at)]
		case q.inner == q.size:
			return p.readStored(q, b[:min(len(b), int(int64(q.size)-at))], at)
		default:
			piece, err := p.piece(i)
			if err != nil {
				return 0, err
			}
			return copy(b, piece[at:]), nil
		}
	}
	return len(b), p.readHeads(b, off)
}

// readStored reads from a part of data that is not compressed. It is not verified here: who reads data does that by the sums
// in the head of its record.
func (p *packed) readStored(q part, b []byte, at int64) (int, error) {
	n, err := p.File.ReadAt(b, int64(q.at)+at)
	if err == io.EOF {
		err = errs.New(errs.Corrupt, "%v ends at offset %d, within a part", p.File, int64(q.at)+at+int64(n))
	}
	return n, err
}

// piece returns a part of data.
func (p *packed) piece(i int) ([]byte, error) {
	p.mu.Lock()
	piece, have := p.last, p.lastData == i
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
	p.last, p.lastData = piece, i
	return piece, nil
}

// stored returns a part as it lies in the file, and an error if that is damaged.
func (p *packed) stored(q part) ([]byte, error) {
	b := make([]byte, q.inner)
	if n, err := p.File.ReadAt(b, int64(q.at)); n < len(b) {
		if err == nil || err == io.EOF {
			err = errs.New(errs.Corrupt, "%v ends at offset %d, within a part", p.File, int64(q.at)+int64(n))
		}
		return b, err
	}
	if got := crc32.Checksum(b, castagnoli); got != q.sum {
		return b, errs.New(errs.Corrupt, "%v at offset %d: %d bytes have checksum %08x, stored is %08x", p.File, q.at, q.inner, got, q.sum)
	}
	return b, nil
}

// content returns a part as it lies in the segment.
func (p *packed) content(q part) ([]byte, error) {
	b, err := p.stored(q)
	if err != nil {
		return nil, err
	}
	if q.inner == q.size {
		return b, nil
	}
	out, err := p.zstd.DecodeAll(b, make([]byte, 0, q.size))
	if err != nil || len(out) != int(q.size) {
		return nil, errs.New(errs.Corrupt, "%v at offset %d: %d bytes do not unpack to %d: %v", p.File, q.at, q.inner, q.size, err)
	}
	return out, nil
}

// readHeads reads where no data is: heads, filler and zeros.
func (p *packed) readHeads(b []byte, off int64) error {
	clear(b)
	end := off + int64(len(b))
	for i := max(0, p.headsBehind(off)-1); i < len(p.heads) && int64(p.heads[i].off) < end; i++ {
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

// runsOf returns the heads of a part, and fillers where data is gone.
func (p *packed) runsOf(i int) ([]run, error) {
	p.mu.Lock()
	runs, have := p.runs, p.lastHeads == i
	p.mu.Unlock()
	if have {
		return runs, nil
	}
	b, err := p.content(p.heads[i])
	if err != nil {
		return nil, err
	}
	end := p.size
	if i+1 < len(p.heads) {
		end = int64(p.heads[i+1].off)
	}
	if runs, err = p.spread(b, int64(p.heads[i].off), end); err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "%v at offset %d", p.File, p.heads[i].at)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.runs, p.lastHeads = runs, i
	return runs, nil
}

// spread puts heads to their places from at to end, and fillers between them.
func (p *packed) spread(b []byte, at, end int64) ([]run, error) {
	var runs []run
	fill := func(to int64) {
		if to > at {
			h := record.Header{Position: uint64(p.start) + uint64(at), Durable: maxBehind}
			runs = append(runs, run{at, record.PadHead(int(to-at), h)})
		}
	}
	for len(b) > 0 {
		head, err := record.ParseHead(b)
		if err != nil {
			return nil, err
		}
		size, err := record.PeekSize(head)
		n, place := head.DataOffset(), int64(head.Position()-uint64(p.start))
		if err != nil || n > len(b) || place < at || place%record.Align != 0 || place > end-int64(size) {
			return nil, errs.New(errs.Corrupt, "a head of %d bytes for position %d does not belong there", n, head.Position())
		}
		fill(place)
		runs = append(runs, run{place, b[:n:n]})
		at, b = place+int64(size), b[n:]
	}
	fill(end)
	return runs, nil
}

// headsOf shows a segment without its data, where only heads are read.
func headsOf(f nvm.File) nvm.File {
	if p, ok := f.(*packed); ok {
		return headsOnly{p}
	}
	return f
}

type headsOnly struct{ *packed }

// ReadAt reads zeros in place of data.
func (h headsOnly) ReadAt(b []byte, off int64) (int, error) {
	n := int(max(0, min(int64(len(b)), h.size-off)))
	if err := h.readHeads(b[:n], off); err != nil {
		return 0, err
	}
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}
