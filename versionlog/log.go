package versionlog

import (
	"bytes"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/versionlog/record"
)

// Log is an open log. Only one goroutine at a time may append; other methods are safe for
// concurrent use unless noted.
type Log struct {
	dir  nvm.Dir
	cfg  Config
	size int64 // segment size in bytes

	// compactMu serializes compaction and repair, syncMu serializes Sync, and allocMu serializes
	// segment allocation. They are acquired in that order, and before mu.
	compactMu, syncMu, allocMu sync.Mutex
	watermark                  *durableWatermark // guarded by syncMu

	// No record from intactFrom on has come from another log, so none has erased parts until its
	// segment is compacted. Reads of them skip the search for a record.Tombstone, which costs more
	// than the checksum.
	intactFrom   atomic.Uint64
	expectErased bool // see ExpectErased; owned by the caller of Append

	detached atomic.Pointer[error] // see Detached

	mu         sync.Mutex
	segs       []segment                 // consecutive segments; the last is the active one
	compacted  map[uint64]compactedSizes // by segment number
	active     nvm.File                  // file of the last segment; nil if there is none
	full       []nvm.File                // earlier segments with unsynced bytes
	spares     []nvm.File                // preallocated empty segments after the active one
	dirDirty   bool                      // the directory has unsynced changes
	noSpace    bool                      // the last allocation of a spare ran out of space
	end        LSN
	durable    LSN
	last       segment // header of a segment that would start at end
	dirtyEnd   LSN     // upper bound of the bytes written by a failed Append, or 0
	smallSyncs int     // consecutive syncs of at most smallSyncBytes
	syncs      uint64  // see Syncs
	err        error   // first fatal error (L6)

	reader reader
	finder finder
	space  space

	written LSN // end of the records or zeros that Append has written
}

func (l *Log) start(number uint64) LSN { return LSN(number) * LSN(l.size) }

func (l *Log) number(lsn LSN) uint64 { return uint64(lsn) / uint64(l.size) }

func (l *Log) offset(lsn LSN) int64 { return int64(lsn) % l.size }

// Start returns the lowest LSN that a record can have.
func (l *Log) Start() LSN {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.segs) == 0 {
		return l.end
	}
	return l.start(l.segs[0].number) + headerSize
}

// End returns the LSN just past the last appended record.
func (l *Log) End() LSN {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end
}

// Durable returns the LSN up to which the log is durable.
func (l *Log) Durable() LSN {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.durable
}

// Last returns the version and timestamp of the last Op record, zeros if there is none.
func (l *Log) Last() (ids.Version, hlc.Timestamp) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last.lastVersion, l.last.lastTimestamp
}

// Size returns the log's disk usage in bytes and its number of segments, including spares.
func (l *Log) Size() (bytes int64, segments int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	segments = len(l.segs) + len(l.spares)
	bytes = int64(segments-len(l.compacted)) * l.size
	for _, s := range l.compacted {
		bytes += s.file
	}
	return bytes, segments
}

// compactedSize reports whether a segment is compacted, and if so its file size.
func (l *Log) compactedSize(number uint64) (size int64, compacted bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s, compacted := l.compacted[number]
	return s.file, compacted
}

// LowOnSpace reports whether the disk is too full for another segment. Append still accepts records
// with data until it reaches Config.ReserveBytes, but the caller should stop admitting new ones.
func (l *Log) LowOnSpace() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.noSpace && len(l.spares) == 0
}

// Err returns the fatal error that stopped the log, if any (L6).
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// Detached is Err if a segment that was being written had been removed, renamed or replaced when the log
// stopped, and otherwise nil. The error is errs.Corrupt. Detached takes no lock.
func (l *Log) Detached() error {
	if err := l.detached.Load(); err != nil {
		return *err
	}
	return nil
}

// fail stops the log and returns its first fatal error. It converts errs.NoSpace to errs.IO,
// because callers treat errs.NoSpace as retryable.
func (l *Log) fail(err error) error {
	if errors.Is(err, errs.NoSpace) {
		err = errs.New(errs.IO, "log stopped accepting writes: %v", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return l.err
	}
	if gone := checkOpen(l.full, l.active); gone != nil { // this also explains a failure to allocate a segment
		err = gone
		l.detached.Store(&gone)
	}
	l.err = err
	return err
}

// After smallSyncStreak consecutive syncs of at most smallSyncBytes, Append writes zeroAhead zeros
// past the end. The first write to a preallocated block changes file system metadata, which a sync
// must also wait for. Syncing a block that was already zero-filled takes a single disk write.
const (
	zeroAhead       = nvm.UncachedBytes / 2 // an append must find the zeros in the page cache
	smallSyncBytes  = 64 << 10
	smallSyncStreak = 4
)

var zeros [zeroAhead]byte

// segmentWrite is the part of an Append that goes to one segment.
type segmentWrite struct {
	number uint64
	off    int64
	parts  [][]byte
}

// Append appends the records with one write per affected segment, and returns their LSNs. It
// updates each record's position, durable field and checksum in place, and does not retain recs.
// The records are readable immediately, and durable after Sync.
//
// On errs.NoSpace nothing was appended, and the caller may retry the same records. errs.TooLarge
// means that a record does not fit a segment. Any other error is fatal (L6).
func (l *Log) Append(recs []record.Record) ([]LSN, error) {
	if len(recs) == 0 {
		return nil, l.Err()
	}
	if err := l.DiscardFailedAppend(); err != nil {
		return nil, err
	}
	p, err := l.plan(l.End(), recs)
	if err != nil {
		return nil, err
	}
	if l.expectErased {
		l.suspectErased(p.end)
	}
	if err := l.write(p); err != nil {
		return nil, err
	}
	l.expectErased = false
	for i, lsn := range p.lsns {
		// Caching does not pay off for records that are small enough to be read in one piece.
		if recs[i].DataLen() > 4*record.BlockSize {
			l.reader.cache(lsn, recs[i])
		}
	}
	return p.lsns, nil
}

// appendPlan describes the writes of one Append and the resulting state.
type appendPlan struct {
	lsns   []LSN
	writes []segmentWrite
	end    LSN
	last   segment   // new value of Log.last
	opened []segment // segments that the append starts
	seals  bool      // the plan comes from Seal
}

// plan assigns an LSN to each record and allocates the segments needed.
func (l *Log) plan(end LSN, recs []record.Record) (*appendPlan, error) {
	l.mu.Lock()
	p := &appendPlan{lsns: make([]LSN, 0, len(recs)), end: end, last: l.last}
	durable := l.durable
	started := len(l.segs) > 0
	l.mu.Unlock()
	if started && l.offset(end) != 0 {
		p.writes = append(p.writes, segmentWrite{number: l.number(end), off: l.offset(end)})
	}
	for _, r := range recs {
		n := int64(len(r))
		if n > l.size-headerSize {
			return nil, errs.New(errs.TooLarge, "record of %d bytes does not fit a segment of %d", n, l.size)
		}
		if n > l.remaining(p) {
			if err := l.rollOver(p, durable); err != nil {
				return nil, err
			}
		}
		if r.DataLen() > 0 && !r.MetadataOnly() && l.offset(p.end)+n > l.size-l.cfg.ReserveBytes {
			if err := l.ensureSpares(len(p.opened) + 1); err != nil {
				return nil, err
			}
		}
		r.Finish(uint64(p.end), durableLag(p.end, durable))
		w := &p.writes[len(p.writes)-1]
		w.parts = append(w.parts, r)
		p.lsns = append(p.lsns, p.end)
		p.end += LSN(n)
		p.last.observe(r)
	}
	return p, nil
}

// remaining returns the unused bytes in the plan's current segment.
func (l *Log) remaining(p *appendPlan) int64 {
	if len(p.writes) == 0 || l.offset(p.end) == 0 {
		return 0
	}
	return l.size - l.offset(p.end)
}

// rollOver pads the plan's current segment and starts the next one.
func (l *Log) rollOver(p *appendPlan, durable LSN) error {
	if err := l.dropRemovedSpare(len(p.opened)); err != nil {
		return err
	}
	if err := l.ensureSpares(len(p.opened) + 1); err != nil {
		return err
	}
	if left := l.remaining(p); left > 0 {
		w := &p.writes[len(p.writes)-1]
		pad := record.PadHeader(int(left), record.Header{Position: uint64(p.end), Durable: durableLag(p.end, durable)})
		w.parts = append(w.parts, pad)
		p.end += LSN(left)
	}
	s := p.last
	s.number = l.number(p.end)
	p.opened = append(p.opened, s)
	p.writes = append(p.writes, segmentWrite{number: s.number, parts: [][]byte{s.encode(l.size)}})
	p.end += headerSize
	return nil
}

// unknownLag is the saturated value of a record's durable field. It carries no information.
const unknownLag = math.MaxUint32

// durableLag returns the durable field for a record at lsn.
func durableLag(lsn, durable LSN) uint32 {
	return uint32(min((lsn-durable)/unit, unknownLag))
}

// observe updates the versions and timestamp in s for an appended record.
func (s *segment) observe(r record.Record) {
	if r.Kind() == record.Op {
		h := r.Header()
		s.lastVersion = h.Version
		s.lastTimestamp = h.Timestamp
		s.maxVersion = max(s.maxVersion, h.Version)
	}
}

// write executes a plan and publishes the new end of the log.
func (l *Log) write(p *appendPlan) error {
	l.mu.Lock()
	files := append([]nvm.File{l.active}, l.spares[:len(p.opened)]...)
	first := len(files) - len(p.writes) // 1 if the plan skips the active segment
	smallSyncs := l.smallSyncs
	l.mu.Unlock()
	if p.end > l.written {
		l.written = p.end
		if n := min(zeroAhead, l.remaining(p)); smallSyncs >= smallSyncStreak && n > 0 {
			w := &p.writes[len(p.writes)-1]
			w.parts = append(w.parts, zeros[:n])
			l.written += LSN(n)
		}
	}
	for i, w := range p.writes {
		if err := files[first+i].WriteAt(w.off, w.parts...); err != nil {
			return l.writeFailed(p.end, err)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(p.opened); n > 0 {
		if l.active != nil {
			l.full = append(l.full, l.active)
		}
		l.full = append(l.full, l.spares[:n-1]...)
		l.active = l.spares[n-1]
		l.spares = l.spares[n:]
		l.segs = append(l.segs, p.opened...)
	}
	if p.seals {
		l.space.sealed = l.end
		l.space.padding = int64(p.end - l.end)
	}
	l.end = p.end
	l.last = p.last
	return nil
}

// writeFailed handles the failure of a write that would have ended at end. Lack of space leaves the
// range for DiscardFailedAppend; any other error is fatal.
func (l *Log) writeFailed(end LSN, err error) error {
	if !errors.Is(err, errs.NoSpace) {
		return l.fail(err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dirtyEnd = max(l.dirtyEnd, end)
	return err
}

// DiscardFailedAppend durably erases any bytes that a failed Append left past the end, so that
// recovery cannot resurrect them, alone or after later records (L3). Append calls it implicitly.
// The caller must also call it before reporting the end of the log to other nodes.
//
// It must not run concurrently with Append. On errs.NoSpace it may be retried.
func (l *Log) DiscardFailedAppend() error {
	l.mu.Lock()
	end := l.end
	dirtyEnd := l.dirtyEnd
	err := l.err
	l.mu.Unlock()
	if err != nil || dirtyEnd <= end {
		return err
	}
	l.allocMu.Lock()
	defer l.allocMu.Unlock()
	l.mu.Lock()
	active := l.active
	spares := l.spares
	number := l.nextNumber() - uint64(len(spares))
	l.mu.Unlock()
	if off := l.offset(end); active != nil && off != 0 {
		err := wipe(active, l.size, off, min(l.size, off+int64(dirtyEnd-end)))
		if errors.Is(err, errs.NoSpace) {
			return err
		}
		if err != nil {
			return l.fail(err)
		}
	}
	if dirtyEnd <= l.start(number) {
		spares = nil // the write did not reach them
	}
	for i, f := range spares {
		if err := errors.Join(f.Close(), l.dir.Remove(segmentName(number+uint64(i)))); err != nil {
			return l.fail(err)
		}
	}
	if err := l.dir.Sync(); err != nil {
		return l.fail(err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dirtyEnd = 0
	l.spares = l.spares[len(spares):]
	return nil
}

// wipe durably zeroes the non-zero portions in [from, to) of a segment file. It first overwrites them
// with 0xff, which is not a valid record. If it wrote zeros directly and the sync failed, the page
// cache could show zeros while the disk still held the records (N5 in package nvm), and a retry
// would skip them.
func wipe(f nvm.File, size, from, to int64) error {
	const portion = 64 << 10
	for _, pattern := range [][]byte{bytes.Repeat([]byte{0xff}, portion), bytes.Repeat([]byte{0}, portion)} {
		w := window{f: f, size: size, ahead: portion}
		clean := true
		for off := from; off < to; off += portion {
			n := int(min(portion, to-off))
			b, err := w.view(off, n)
			if err != nil {
				return err
			}
			if isZero(b) {
				continue
			}
			clean = false
			if err := f.WriteAt(off, pattern[:n]); err != nil {
				return err
			}
		}
		if clean {
			return nil
		}
		if err := f.Persist(); err != nil {
			return err
		}
	}
	return nil
}

// nextNumber returns the number of the next segment to allocate. l.mu must be held.
func (l *Log) nextNumber() uint64 {
	next := uint64(len(l.spares))
	if n := len(l.segs); n > 0 {
		return next + l.segs[n-1].number + 1
	}
	return next + l.number(l.end)
}

// Reserve preallocates spare segments. Sync does so too, but a sync can take longer than filling a
// segment. On a busy disk Reserve is as slow as a sync, so it should not run on the appending
// goroutine. Lack of space is not an error (see LowOnSpace).
func (l *Log) Reserve() error {
	l.mu.Lock()
	n := l.wantedSpares()
	l.mu.Unlock()
	if err := l.ensureSpares(n); !errors.Is(err, errs.NoSpace) {
		return err
	}
	return nil
}

// Reserved reports whether calling Reserve is unnecessary. On a full disk it returns true, leaving
// retries to Sync.
func (l *Log) Reserved() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.spares) >= l.wantedSpares() || l.noSpace || l.err != nil
}

// wantedSpares returns how many spares to preallocate. It asks for a second one when appends
// outpace syncs, because so busy a disk cannot allocate a segment in time. l.mu must be held.
func (l *Log) wantedSpares() int {
	if sealed := l.space.sealed; sealed > 0 && l.end < l.start(l.number(sealed)+1)+LSN(l.size)/2 {
		return 0 // the disk is nearly full or the log is quiet, and the active segment has just begun
	}
	if l.end-l.durable > LSN(l.size)/2 {
		return 2
	}
	return 1
}

// dropRemovedSpare gives up spare i and the later ones if its file has been removed or replaced, so that
// they are allocated anew. A spare holds nothing, so an operator who needs space may well remove it.
func (l *Log) dropRemovedSpare(i int) error {
	l.mu.Lock()
	spares := l.spares
	l.mu.Unlock()
	if i >= len(spares) || nvm.CheckName(spares[i]) == nil {
		return nil
	}
	l.allocMu.Lock()
	defer l.allocMu.Unlock()
	l.mu.Lock()
	spares = l.spares[i:]
	l.spares = slices.Clip(l.spares[:i])
	number := l.nextNumber()
	l.mu.Unlock()
	for k, f := range spares {
		_ = f.Close()
		if err := l.dir.Remove(segmentName(number + uint64(k))); err != nil && !errors.Is(err, errs.NotFound) {
			return l.fail(err)
		}
	}
	return nil
}

// ensureSpares allocates segments until there are n spares.
func (l *Log) ensureSpares(n int) error {
	l.mu.Lock()
	enough := len(l.spares) >= n
	l.mu.Unlock()
	if enough { // do not make Append wait for an allocation in progress
		return nil
	}
	l.allocMu.Lock()
	defer l.allocMu.Unlock()
	for {
		l.mu.Lock()
		have := len(l.spares)
		number := l.nextNumber()
		l.mu.Unlock()
		if have >= n {
			return nil
		}
		var f nvm.File
		err := l.admitSegmentLocked(number)
		if err == nil {
			f, err = l.dir.Create(segmentName(number), l.size)
		}
		l.mu.Lock()
		l.noSpace = errors.Is(err, errs.NoSpace)
		if err == nil {
			l.spares = append(l.spares, f)
			l.dirDirty = true
		}
		l.mu.Unlock()
		switch {
		case errors.Is(err, errs.NoSpace):
			return err
		case err != nil:
			return l.fail(err)
		}
	}
}
