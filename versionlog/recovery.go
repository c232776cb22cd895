package versionlog

import (
	"errors"
	"io"
	"slices"

	"github.com/klauspost/compress/zstd"

	"dfs/internal/leaf/errs"
	"dfs/nvm"
	"dfs/versionlog/record"
)

// recovery determines the contents of a log without modifying it. The log is the chain of
// consecutive segments from number 0 with valid headers, and it ends at the first LSN without a
// valid record.
//
// That LSN is followed by zeros, by a torn write or, in case of corruption, by the rest of the log.
// It is corruption if the watermark or the durable field of a later record shows that the LSN was
// durable. Recovery skips corruption that another replica can repair, and otherwise fails.
type recovery struct {
	dir          nvm.Dir
	size         int64 // segment size in bytes
	verifyAll    bool  // Config.VerifyAll
	unreplicated bool  // Config.Unreplicated
	zstd         *zstd.Decoder
	watermark    LSN   // LSN in the watermark file
	slot         int64 // next watermark slot to write

	durable LSN // highest LSN known to be durable, from the watermark or from records

	files     []nvm.Entry // segment files, sorted by number
	chain     []segment
	compacted map[uint64]compactedSizes // see Log.compacted
	end       LSN
	cause     error   // verification error at end
	last      segment // see Log.last
	torn      bool    // the last segment has non-zero bytes past end
	spares    []uint64
	remove    []uint64
}

func (r *recovery) start(number uint64) LSN { return LSN(number) * LSN(r.size) }

func (r *recovery) number(i int) uint64 {
	n, _ := parseSegmentName(r.files[i].Name)
	return n
}

func (r *recovery) run() error {
	entries, err := r.dir.List()
	if err != nil {
		return err
	}
	for _, e := range entries {
		if _, ok := parseSegmentName(e.Name); ok {
			r.files = append(r.files, e) // zero-padded names sort by number
		}
	}
	if r.watermark, r.slot, err = readWatermark(r.dir); err != nil {
		return err
	}
	for {
		// reset the previous pass
		r.chain = nil
		r.spares = nil
		r.remove = nil
		r.torn = false
		if err := r.findChain(); err != nil {
			return err
		}
		if err := r.findEnd(); err != nil {
			return err
		}
		durable, err := r.inspectTail()
		if err != nil || durable <= r.end {
			return err
		}
		r.durable = durable // the apparent end is corruption, not a torn write
	}
}

// window opens a segment for reading.
func (r *recovery) window(number uint64) (*window, error) {
	f, err := openSegment(r.dir, number, r.size, r.zstd)
	if err != nil {
		return nil, err
	}
	return &window{f: f, start: r.start(number), size: r.size, ahead: scanAhead}, nil
}

// findChain reads the segment headers and sets r.chain.
func (r *recovery) findChain() error {
	type result struct {
		segment
		size int64
		data dataSizes
		err  error
	}
	var found []result
	sized := false
	for i := range r.files {
		f, err := r.dir.Open(r.files[i].Name)
		if err != nil {
			return err
		}
		b := make([]byte, headerSize+compactedHeaderSize)
		n, err := f.ReadAt(b, 0)
		if err := errors.Join(ignoreEOF(err), f.Close()); err != nil {
			return err
		}
		h := result{data: decodeDataSizes(b[min(n, headerSize):n])}
		h.segment, h.size, h.err = decodeSegment(b[:n])
		if h.err == nil && h.number != r.number(i) {
			h.err = errs.New(errs.Corrupt, "segment header has number %d", h.number)
		}
		if h.err != nil {
			h.err = errs.Wrap(errs.Corrupt, h.err, "%v at offset 0", f)
		} else if !sized {
			r.size = h.size
			sized = true
		}
		found = append(found, h)
	}
	for i, h := range found {
		next := uint64(i)
		switch {
		case r.number(i) != next:
			h.err = errs.New(errs.Corrupt, "%v: %s is missing", r.dir, segmentName(next))
		case h.err == nil && h.size != r.size:
			h.err = errs.New(errs.Corrupt, "%v: %s has segment size %d, want %d",
				r.dir, segmentName(next), h.size, r.size)
		}
		r.cause = h.err
		if r.cause != nil {
			break
		}
		r.chain = append(r.chain, h.segment)
		if h.compacted {
			// A segment is compacted only after it and the next segment's header are durable.
			r.compacted[next] = compactedSizes{file: r.files[i].Size, dataSizes: h.data}
			r.watermark = max(r.watermark, r.start(next+1)+headerSize)
		}
	}
	return nil
}

func ignoreEOF(err error) error {
	if err == io.EOF {
		return nil
	}
	return err
}

// findEnd sets r.end by verifying the last segment and any others that may be torn.
func (r *recovery) findEnd() error {
	r.end = r.start(uint64(len(r.chain)))
	r.durable = max(r.durable, r.watermark)
	first := max(0, len(r.chain)-1)
	for first > 0 && (r.verifyAll || r.start(r.chain[first].number) > r.watermark) {
		first--
	}
	for i := range r.chain[:first] {
		if r.files[i].Size < r.size && !r.chain[i].compacted {
			return errs.New(errs.Corrupt, "%v: %s is truncated at offset %d", r.dir, r.files[i].Name, r.files[i].Size)
		}
	}
	for i := first; i < len(r.chain); i++ {
		s := r.chain[i]
		if i == first {
			r.last = s
		}
		off, cause, err := r.verify(s.number)
		if err != nil {
			return err
		}
		if cause != nil {
			r.chain = r.chain[:i+1]
			r.end = r.start(s.number) + LSN(off)
			r.cause = cause
			break
		}
	}
	if r.end >= r.durable {
		return nil
	}
	switch {
	case len(r.files) == 0:
		r.cause = errs.New(errs.Corrupt, "%v: all segments are missing", r.dir)
	case r.cause == nil:
		r.cause = errs.New(errs.Corrupt, "%v: %s is missing", r.dir, segmentName(uint64(r.durable-1)/uint64(r.size)))
	}
	return errs.Wrap(errs.Corrupt, r.cause, "log is corrupt at LSN %d but was durable up to %d", r.end, r.durable)
}

// verify scans a segment and returns the offset at which its records end. If that is before the end
// of the segment, cause is the verification error there.
func (r *recovery) verify(number uint64) (off int64, cause, err error) {
	w, err := r.window(number)
	if err != nil {
		return 0, nil, err
	}
	defer w.f.Close()
	// first gap with no Op record after it so far
	gapOff := int64(0)
	gapErr := error(nil)
	for off = headerSize; off < r.size; {
		rec, size, err := w.record(off)
		if errors.Is(err, errs.Corrupt) {
			cause = err
			rec, size, err = w.metadata(off)
			if errors.Is(err, errs.Corrupt) && !r.verifyAll && !r.unreplicated {
				if next, ok := w.nextValid(w.f, off, r.size); ok && w.start+LSN(next) < r.durable {
					if gapErr == nil {
						gapOff = off
						gapErr = cause
					}
					off = next
					continue
				}
			}
			if errors.Is(err, errs.Corrupt) || r.verifyAll || w.start+LSN(off)+LSN(size) > r.durable {
				break
			}
		}
		if err != nil {
			return off, nil, err
		}
		cause = nil
		if rec.Kind() == record.Op {
			gapErr = nil
		}
		r.last.observe(rec)
		off += int64(size)
	}
	if gapErr != nil {
		return gapOff, gapErr, nil
	}
	return off, cause, nil
}

// inspectTail classifies the files past the end as torn, spare or to be removed. It returns the
// highest durable LSN claimed by a record in them.
func (r *recovery) inspectTail() (durable LSN, err error) {
	next := uint64(len(r.chain)) // segment number of the next spare
	for i := range r.files {
		n := r.number(i)
		from := int64(0)
		spare := true
		if at := int64(r.end) - int64(r.start(n)); at >= r.size {
			continue
		} else if at > 0 {
			from = at
			spare = false
		}
		dirty, claimed, err := r.search(n, from)
		durable = max(durable, claimed)
		switch {
		case err != nil:
			return 0, err
		case !spare:
			r.torn = dirty
		case !dirty && n == next && r.files[i].Size == r.size:
			r.spares = append(r.spares, n)
			next++
		default:
			r.remove = append(r.remove, n)
		}
	}
	slices.Sort(r.remove)
	return durable, nil
}

// search reports whether a segment has non-zero bytes from an offset on, and the highest durable
// LSN claimed by a valid record among them.
func (r *recovery) search(number uint64, from int64) (dirty bool, durable LSN, err error) {
	w, err := r.window(number)
	if err != nil {
		return false, 0, err
	}
	defer w.f.Close()
	for off := from; off < r.size; {
		b, err := w.view(off, unit)
		if err != nil {
			return false, 0, err
		}
		if isZero(b) {
			off = w.skipZeroSectors(off + unit)
			continue
		}
		dirty = true
		meta, size, err := w.metadata(off)
		switch {
		case errors.Is(err, errs.Corrupt):
			size = unit
		case err != nil:
			return false, 0, err
		default:
			// Skip the record's data, which may itself look like records.
			durable = max(durable, claimedDurable(meta))
		}
		off += int64(size)
	}
	return dirty, durable, nil
}

// claimedDurable returns the durable LSN at the time r was appended, or 0 if it is unknown.
func claimedDurable(r record.Record) LSN {
	lag := LSN(r.Header().Durable)
	if lag == unknownLag || lag*unit > LSN(r.Position()) {
		return 0
	}
	return LSN(r.Position()) - lag*unit
}
