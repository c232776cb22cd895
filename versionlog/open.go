package versionlog

import (
	"errors"
	"slices"

	"dfs/internal/leaf/errs"
)

// Open opens or creates the log in cfg.Dir, and durably removes a tail that was torn by a crash. If
// the range known to be durable has corruption that recovery cannot skip, Open changes nothing and
// fails with errs.Corrupt, naming the file and offset.
func Open(cfg Config) (*Log, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if err := finishTruncation(cfg); err != nil {
		return nil, err
	}
	return openLog(cfg)
}

// openLog opens the log without checking for an unfinished truncation.
func openLog(cfg Config) (*Log, error) {
	reserve := cfg.ReserveBytes
	cfg.withDefaults()
	dec, err := newDecoder()
	if err != nil {
		return nil, err
	}
	r := recovery{
		dir: cfg.Dir, size: cfg.SegmentSize, verifyAll: cfg.VerifyAll, unreplicated: cfg.Unreplicated,
		zstd: dec, compacted: map[uint64]compactedSizes{},
	}
	if err := r.run(); err != nil {
		return nil, err
	}
	if reserve == 0 {
		cfg.ReserveBytes = r.size / 4
	}
	cfg.ReserveBytes = min(cfg.ReserveBytes, r.size)
	l := &Log{
		dir: cfg.Dir, cfg: cfg, size: r.size, segs: r.chain, compacted: r.compacted,
		// Records past the watermark may so far exist only in the page cache.
		end: r.end, durable: r.watermark, last: r.last,
	}
	l.suspectErased(r.end)
	l.reader.init(cfg.Dir, r.size, dec, cfg)
	if err := l.applyRecovery(&r); err != nil {
		return nil, errors.Join(err, l.release())
	}
	return l, nil
}

// applyRecovery opens the recovered segments for writing, removes everything past the end, and
// syncs the result. If it is interrupted, the log recovers to the same end again.
func (l *Log) applyRecovery(r *recovery) (err error) {
	if err := l.removeScratch(); err != nil {
		return err
	}
	for _, number := range r.remove {
		if err := l.dir.Remove(segmentName(number)); err != nil {
			return err
		}
	}
	if l.watermark, err = openWatermark(l.dir, r.slot); err != nil {
		return err
	}
	if err := l.openSegments(r); err != nil {
		return err
	}
	if off := l.offset(l.end); r.torn && off != 0 {
		if err := wipe(l.active, l.size, off, l.size); err != nil {
			return err
		}
	}
	if err := l.rewriteUnsynced(); err != nil {
		return err
	}
	if err := l.dir.Sync(); err != nil {
		return err
	}
	_, err = l.Sync()
	return err
}

// rewriteUnsynced rewrites the bytes that are not known to be durable. If the previous process
// exited after a failed sync, the page cache may hold them as clean pages that never reached the
// disk (N5 in package nvm).
func (l *Log) rewriteUnsynced() error {
	files := l.full
	if l.active != nil {
		files = append(slices.Clone(l.full), l.active)
	}
	first := len(l.segs) - len(files)
	for i, f := range files {
		start := l.start(l.segs[first+i].number)
		w := window{f: f, start: start, size: l.size}
		from := int64(max(l.durable, start) - start)
		to := min(l.size, int64(l.end-start))
		for off := from; off < to; off += scanAhead {
			b, err := w.view(off, int(min(scanAhead, to-off)))
			if err == nil {
				err = f.WriteAt(off, b)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// openSegments opens the spares, the active segment and all unsynced segments for writing.
func (l *Log) openSegments(r *recovery) error {
	for _, number := range r.spares {
		f, err := l.dir.OpenWrite(segmentName(number), l.size)
		if err != nil {
			return err
		}
		l.spares = append(l.spares, f)
	}
	for i, s := range l.segs {
		last := i == len(l.segs)-1
		if !last && l.start(s.number+1) <= l.durable {
			continue
		}
		f, err := l.dir.OpenWrite(segmentName(s.number), l.size)
		switch {
		case errors.Is(err, errs.NoSpace):
			return errs.Wrap(errs.NoSpace, err, "extend a segment that a crash left short")
		case err != nil:
			return err
		case last:
			l.active = f
		default:
			l.full = append(l.full, f)
		}
	}
	return nil
}
