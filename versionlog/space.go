package versionlog

import (
	"errors"

	"dfs/internal/leaf/errs"
)

// The ballast is a file that holds the space for one rewrite of a segment, so that nothing else on
// the disk can take it. It is created once fewer than ballastBelow segments fit on the disk.
const (
	ballastName  = "ballast"
	ballastBelow = 64
)

// space tracks the disk space available to the log.
type space struct {
	// Guarded by Log.allocMu.
	ballast   bool // the ballast exists, or a rewrite has borrowed its space
	rewriting bool // two versions of a segment are on disk, so the free space is misleading

	// Guarded by Log.mu.
	limit   int64 // LSN at which the log would fill the disk, including the ballast's space
	sealed  LSN   // where the last Seal ended a segment; 0 if there was none
	padding int64 // bytes of padding after sealed, until that segment is compacted
}

// rewriteBytes returns the maximum size of a compacted segment, including its frame table.
func (l *Log) rewriteBytes() int64 { return l.size + l.size/32 }

// Available returns the unused bytes of the disk: the free space as of the last Measure, plus what
// the log has allocated and not written, minus what was appended since. Unlike the free space it
// does not jump when a segment is allocated or rewritten. It requires Config.Free.
func (l *Log) Available() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.space.limit + l.space.padding - int64(l.end)
}

// Measure updates Available for the space that other files have taken or released, and creates the
// ballast if it is due. It should be called after Open and then periodically.
func (l *Log) Measure() error {
	l.allocMu.Lock()
	defer l.allocMu.Unlock()
	return l.measureLocked()
}

// measureLocked is Measure with l.allocMu held.
func (l *Log) measureLocked() error {
	if l.cfg.Free == nil || l.space.rewriting || l.Err() != nil {
		return nil
	}
	free, err := l.cfg.Free()
	if err != nil {
		return err
	}
	if l.space.ballast {
		free += l.rewriteBytes()
	} else if free < ballastBelow*l.size && free >= l.rewriteBytes()+l.cfg.KeepFree/4 {
		l.createBallastLocked()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.space.limit = int64(l.start(l.nextNumber())) + free
	if _, compacted := l.compacted[l.number(l.space.sealed)]; compacted {
		l.space.padding = 0
	}
	return nil
}

// createBallastLocked creates the ballast. On failure the next Measure retries. l.allocMu must be
// held.
func (l *Log) createBallastLocked() {
	f, err := l.dir.Create(ballastName, l.rewriteBytes())
	l.space.ballast = err == nil
	if err == nil {
		_ = f.Close() // nothing was written
	}
}

// admitSegmentLocked fails with errs.NoSpace if a new segment would take protected space (L12).
// l.allocMu must be held.
func (l *Log) admitSegmentLocked(number uint64) error {
	if l.cfg.Free == nil {
		return nil
	}
	if err := l.measureLocked(); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.space.limit-int64(l.start(number+1)) < l.rewriteBytes()+l.cfg.KeepFree {
		return errs.New(errs.NoSpace, "%v: the remaining space is reserved for compaction", l.dir)
	}
	return nil
}

// rewriteSegment compacts a segment into about size bytes, using the space of the ballast, and
// returns its new size. l.compactMu must be held.
func (l *Log) rewriteSegment(number uint64, size int64, opts CompactOptions, fix *patch) (int64, error) {
	if err := l.beginRewrite(size); err != nil {
		return 0, err
	}
	defer l.endRewrite() // after the old file is closed, which frees its space
	f, err := l.reader.acquire(number)
	if err != nil {
		return 0, err
	}
	defer l.reader.release(f)
	return l.replace(f.File, number, opts, fix)
}

func (l *Log) beginRewrite(size int64) error {
	l.allocMu.Lock()
	defer l.allocMu.Unlock()
	switch {
	case l.space.ballast:
		if err := l.removeIfExists(ballastName); err != nil {
			return err
		}
	case l.cfg.Free != nil: // an attempt that is bound to fail would fill the disk for other writers
		if free, err := l.cfg.Free(); err == nil && free < size {
			return errs.New(errs.NoSpace, "%v: compacting a segment needs %d bytes, %d are free", l.dir, size, free)
		}
	}
	l.space.rewriting = true
	return nil
}

func (l *Log) endRewrite() {
	l.allocMu.Lock()
	defer l.allocMu.Unlock()
	l.space.rewriting = false
	if l.space.ballast {
		l.createBallastLocked()
	}
	_ = l.measureLocked() // the next Measure reports it
}

func (l *Log) removeIfExists(name string) error {
	if err := l.dir.Remove(name); !errors.Is(err, errs.NotFound) {
		return err
	}
	return nil
}

// removeScratch removes the ballast and the output of an interrupted Compact, so that a process
// that starts on a full disk has space to recover.
func (l *Log) removeScratch() error {
	files, err := l.dir.List()
	for _, f := range files {
		if err == nil && (f.Name == ballastName || f.Name == compactTempName) {
			err = l.dir.Remove(f.Name)
		}
	}
	return err
}

// Active returns the number of the segment that was appended to last.
func (l *Log) Active() uint64 { return l.number(max(l.End(), 1) - 1) }

// Seal ends a segment early if it is still the active one and holds records, so that it can be
// compacted after the next Sync. It must not run concurrently with Append, and fails as Append
// does.
func (l *Log) Seal(number uint64) error {
	if err := l.DiscardFailedAppend(); err != nil {
		return err
	}
	l.mu.Lock()
	end := l.end
	durable := l.durable
	p := &appendPlan{end: end, last: l.last, seals: true}
	l.mu.Unlock()
	if l.Active() != number || end <= l.start(number)+headerSize {
		return nil
	}
	if l.offset(end) != 0 { // a segment that is full stays the active one until the next has a header
		p.writes = []segmentWrite{{number: number, off: l.offset(end)}}
	}
	if err := l.rollOver(p, durable); err != nil {
		return err
	}
	return l.write(p)
}

// justSealed reports whether Available counts the padding of a segment as free.
func (l *Log) justSealed(number uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, compacted := l.compacted[number]
	return l.space.padding > 0 && l.number(l.space.sealed) == number && !compacted
}
