package versionlog

import (
	"container/list"
	"errors"
	"hash/crc32"
	"io"
	"sync"

	"github.com/klauspost/compress/zstd"

	"dfs/internal/leaf/errs"
	"dfs/nvm"
	"dfs/versionlog/record"
)

// firstRead is the initial read size for uncached metadata. It covers the checksums of 400 KiB of
// data.
const firstRead = 512

// reader serves random reads. It caches open files and the metadata of recently read or appended
// records. Its mutex is never held while a record is read.
type reader struct {
	dir  nvm.Dir
	size int64
	zstd *zstd.Decoder

	mu       sync.Mutex
	files    map[uint64]*openFile
	maxFiles int
	useCount uint64
	infos    map[LSN]*list.Element // elements of order
	order    list.List             // second-chance eviction queue of *recordInfo
	bytes    int
	maxBytes int

	smallReads map[uint64]bool // see Log.TakeSmallReads
}

// openFile is a segment that is open for reading. It is closed once it is evicted and has no users.
type openFile struct {
	nvm.File
	users   int
	evicted bool
	lastUse uint64
}

// recordInfo is the metadata needed to read and verify a record's data.
type recordInfo struct {
	lsn          LSN
	dataAt       int64 // offset in the segment
	data         record.DataInfo
	metadataOnly bool
	reclaimed    bool
	used         bool
}

func (h *recordInfo) size() int { return 200 + 4*len(h.data.Sums) }

func (r *reader) init(dir nvm.Dir, size int64, dec *zstd.Decoder, cfg Config) {
	r.dir = dir
	r.size = size
	r.zstd = dec
	r.files = make(map[uint64]*openFile)
	r.maxFiles = cfg.MaxOpenFiles
	r.infos = make(map[LSN]*list.Element)
	r.maxBytes = cfg.MetadataCacheBytes
	r.smallReads = make(map[uint64]bool)
}

// acquire opens a segment for reading. The caller must release it.
func (r *reader) acquire(number uint64) (*openFile, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f := r.files[number]
	if f == nil {
		file, err := openSegment(r.dir, number, r.size, r.zstd)
		if errors.Is(err, errs.NotFound) {
			return nil, errs.New(errs.Corrupt, "%v: %s is missing", r.dir, segmentName(number))
		}
		if err != nil {
			return nil, err
		}
		// Each pass of the scrubber opens all segments, and most of an old log are empty. Those would fill the cache.
		f = &openFile{File: file, evicted: isEmpty(file)}
		if !f.evicted {
			r.files[number] = f
			r.evictFile(number)
		}
	}
	r.useCount++
	f.users++
	f.lastUse = r.useCount
	return f, nil
}

// evictFile evicts the least recently used file if too many are open. r.mu must be held.
func (r *reader) evictFile(except uint64) {
	if len(r.files) <= r.maxFiles {
		return
	}
	oldest := except
	for n, f := range r.files {
		if n != except && (oldest == except || f.lastUse < r.files[oldest].lastUse) {
			oldest = n
		}
	}
	r.evict(oldest)
}

// evict removes a file from the cache. r.mu must be held.
func (r *reader) evict(number uint64) {
	if f := r.files[number]; f != nil {
		delete(r.files, number)
		f.evicted = true
		r.closeUnused(f)
	}
}

// invalidate drops the cached file and metadata of a segment whose file was replaced.
func (r *reader) invalidate(number uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.evict(number)
	for lsn, e := range r.infos {
		if uint64(lsn)/uint64(r.size) == number {
			r.drop(e)
		}
	}
}

// drop removes a record's metadata from the cache. r.mu must be held.
func (r *reader) drop(e *list.Element) {
	h := e.Value.(*recordInfo)
	r.order.Remove(e)
	delete(r.infos, h.lsn)
	r.bytes -= h.size()
}

func (r *reader) release(f *openFile) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f.users--
	r.closeUnused(f)
}

func (r *reader) closeUnused(f *openFile) {
	if f.evicted && f.users == 0 {
		// Closing a read-only file cannot lose data.
		_ = f.Close()
	}
}

func (r *reader) close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for n := range r.files {
		r.evict(n)
	}
	return nil
}

func newRecordInfo(lsn LSN, offset int64, rec record.Record) *recordInfo {
	return &recordInfo{
		lsn: lsn, dataAt: offset + int64(rec.DataOffset()), data: rec.DataInfo(),
		metadataOnly: rec.MetadataOnly(), reclaimed: rec.Reclaimed(),
	}
}

// cache caches the metadata of a record that was just verified or appended.
func (r *reader) cache(lsn LSN, rec record.Record) *recordInfo {
	h := newRecordInfo(lsn, int64(lsn)%r.size, rec)
	r.mu.Lock()
	defer r.mu.Unlock()
	if old := r.infos[lsn]; old != nil {
		return old.Value.(*recordInfo)
	}
	r.infos[lsn] = r.order.PushBack(h)
	for r.bytes += h.size(); r.bytes > r.maxBytes; {
		e := r.order.Front()
		if old := e.Value.(*recordInfo); old.used {
			old.used = false
			r.order.MoveToBack(e)
		} else {
			r.drop(e)
		}
	}
	return h
}

// info returns the verified metadata of the record at lsn.
func (r *reader) info(f *openFile, lsn LSN) (*recordInfo, error) {
	r.mu.Lock()
	if e := r.infos[lsn]; e != nil {
		h := e.Value.(*recordInfo)
		h.used = true
		r.mu.Unlock()
		return h, nil
	}
	r.mu.Unlock()
	if err := checkNotDropped(f.File, lsn); err != nil {
		return nil, err
	}
	w := window{f: metadataOf(f.File), start: lsn - lsn%LSN(r.size), size: r.size, ahead: firstRead}
	rec, _, err := w.metadata(int64(lsn) % r.size)
	if err != nil {
		return nil, err
	}
	if rec.Kind() == record.Pad {
		return nil, w.corrupt(int64(lsn)%r.size, errs.New(errs.Corrupt, "found padding instead of a record"))
	}
	return r.cache(lsn, rec), nil
}

var blockBufs = sync.Pool{New: func() any { return new([]byte) }}

// data reads a record's data at off into p. It widens the read to whole blocks in order to verify
// them. intact means that no part of the record can be erased.
func (r *reader) data(f *openFile, h *recordInfo, off int, p []byte, intact bool) error {
	first := off / record.BlockSize
	last := (off + len(p) - 1) / record.BlockSize
	from := first * record.BlockSize
	to := min((last+1)*record.BlockSize, h.data.Len)
	buf := p
	if from != off || to != off+len(p) {
		pooled := blockBufs.Get().(*[]byte)
		defer blockBufs.Put(pooled)
		if cap(*pooled) < to-from {
			*pooled = make([]byte, to-from)
		}
		buf = (*pooled)[:to-from]
	}
	at := h.dataAt + int64(from)
	if n, err := f.ReadAt(buf, at); n < len(buf) {
		if err == nil || err == io.EOF {
			err = errs.New(errs.Corrupt, "%v is truncated at offset %d, inside a record", f, at+int64(n))
		}
		return asCorruption(err)
	}
	for i := first; i <= last; i++ {
		block := buf[i*record.BlockSize-from : min((i+1)*record.BlockSize, h.data.Len)-from]
		if got := crc32.Checksum(block, castagnoli); got != h.data.Sums[i] {
			return errs.New(errs.Corrupt, "%v at offset %d: data has checksum %08x, want %08x",
				f, at+int64(i*record.BlockSize-from), got, h.data.Sums[i])
		}
	}
	if &buf[0] != &p[0] {
		copy(p, buf[off-from:])
	}
	if !intact && h.data.Tombstone.In(buf, off-from, off-from+len(p)) {
		return ErrErased
	}
	return nil
}

// ErrErased, of kind errs.Stale, is the error of a read that touches an erased block (see
// record.Tombstone). The buffer then holds the verified bytes as they are stored.
var ErrErased = errs.New(errs.Stale, "data block was garbage-collected")

// asCorruption converts an I/O error to errs.Corrupt, so that the caller fetches the data from
// another replica. Media decay usually shows up as a read error.
func asCorruption(err error) error {
	if errs.KindOf(err) == errs.IO && nvm.KindOfRead(err) == errs.Corrupt {
		return errs.Wrap(errs.Corrupt, err, "disk read failed")
	}
	return err
}

// ReadData reads len(p) bytes at offset off of the data of the record at lsn, and verifies every
// 4096-byte block that it touches (L2). The record need not be synced. After an error p may hold
// unverified bytes. The errors are:
//
//   - *MetadataOnlyError if the record is stored without its data (L9).
//   - errs.Stale if the data was garbage-collected.
//   - errs.Corrupt, naming the file and offset, if the record is corrupt or unreadable.
//   - errs.Corrupt if the LSN or range never existed, which implies a corrupt index.
func (l *Log) ReadData(lsn LSN, off int, p []byte) error {
	f, h, err := l.acquireRecord(lsn)
	if err != nil {
		return err
	}
	defer l.reader.release(f)
	if off < 0 || off > h.data.Len || len(p) > h.data.Len-off {
		return errs.New(errs.Corrupt, "range %d to %d is outside the %d data bytes of the record at LSN %d",
			off, off+len(p), h.data.Len, lsn)
	}
	if len(p) == 0 {
		return nil
	}
	if h.reclaimed {
		return errs.New(errs.Stale, "read record at LSN %d: data was garbage-collected", lsn)
	}
	if h.metadataOnly {
		return &MetadataOnlyError{LSN: lsn}
	}
	_, compacted := f.File.(*compactedFile)
	if !compacted {
		l.reader.noteRead(h, len(p))
	}
	return l.reader.data(f, h, off, p, !compacted && uint64(lsn) >= l.intactFrom.Load())
}

// DataInfo describes the data of the record at lsn, even if the record is stored without it. The caller must not
// modify the result. DataInfo fails with errs.Stale and errs.Corrupt as ReadData does.
func (l *Log) DataInfo(lsn LSN) (record.DataInfo, error) {
	f, h, err := l.acquireRecord(lsn)
	if err != nil {
		return record.DataInfo{}, err
	}
	l.reader.release(f)
	return h.data, nil
}

// acquireRecord returns the metadata of the record at lsn and its file, which the caller must release.
func (l *Log) acquireRecord(lsn LSN) (*openFile, *recordInfo, error) {
	if lsn == record.Nowhere {
		return nil, nil, errs.New(errs.Stale, "the data was erased before its shard moved")
	}
	if start, end := l.Start(), l.End(); lsn < start || lsn >= end || lsn%unit != 0 {
		return nil, nil, errs.New(errs.Corrupt, "no record at LSN %d: the log spans %d to %d", lsn, start, end)
	}
	f, err := l.reader.acquire(l.number(lsn))
	if err != nil {
		return nil, nil, asCorruption(err)
	}
	h, err := l.reader.info(f, lsn)
	if err != nil {
		l.reader.release(f)
		return nil, nil, asCorruption(err)
	}
	return f, h, nil
}
