package versionlog

import (
	"errors"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/nvm"
)

// Sync makes all records appended before the call durable, and returns the new durable LSN. It does
// not block Append. Any error is fatal: Durable stops advancing and further appends fail (L6). That
// includes the removal of a segment that the records went to; see Detached.
//
// Sync also preallocates the next segment, so that Append rarely has to. Lack of space for it is
// not an error (see LowOnSpace).
func (l *Log) Sync() (LSN, error) {
	l.syncMu.Lock()
	defer l.syncMu.Unlock()
	l.mu.Lock()
	end := l.end
	durable := l.durable
	dirDirty := l.dirDirty
	err := l.err
	full := l.full
	active := l.active
	if end != durable {
		l.dirDirty = false
		l.syncs++
		l.smallSyncs++
		if end-durable > smallSyncBytes {
			l.smallSyncs = 0
		}
	}
	l.mu.Unlock()
	if err != nil {
		return durable, err
	}
	if end != durable {
		if err := l.persist(end, full, active, dirDirty); err != nil {
			return durable, l.fail(err)
		}
		l.mu.Lock()
		l.durable = end
		l.full = l.full[len(full):]
		l.mu.Unlock()
		for _, f := range full {
			// The file is synced, so an error from Close is harmless.
			_ = f.Close()
		}
	}
	return end, l.Reserve()
}

// Syncs returns how many calls of Sync since Open had anything to make durable. On a disk, each is one
// fdatasync(2), and a few more at the end of a segment.
func (l *Log) Syncs() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.syncs
}

// persist makes the log durable up to end, then updates the watermark. l.syncMu must be held.
func (l *Log) persist(end LSN, full []nvm.File, active nvm.File, dirDirty bool) error {
	for _, f := range full {
		if err := f.Persist(); err != nil {
			return err
		}
	}
	if active != nil {
		if err := active.Persist(); err != nil {
			return err
		}
	}
	if dirDirty {
		if err := l.dir.Sync(); err != nil {
			return err
		}
	}
	// An open file can be written and synced after it has lost its name, but Open would not find it.
	// Compact does not replace these files, because Durable has not passed them.
	if err := checkOpen(full, active); err != nil {
		return err
	}
	if err := l.watermark.write(end); err != nil {
		return err
	}
	if len(full) > 0 {
		// Syncing the watermark once per segment bounds its lag, and so the work of Open.
		return l.watermark.f.Persist()
	}
	return nil
}

// Close syncs and closes the log. No other call may be in progress or follow.
func (l *Log) Close() error {
	_, err := l.Sync()
	l.syncMu.Lock()
	defer l.syncMu.Unlock()
	if err == nil {
		err = l.watermark.f.Persist()
	}
	return errors.Join(err, l.release())
}

// release closes all files.
func (l *Log) release() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.err = errs.New(errs.Unavailable, "the log in %v is closed", l.dir)
	}
	files := append(slices.Clone(l.full), l.spares...)
	if l.active != nil {
		files = append(files, l.active)
	}
	if l.watermark != nil {
		files = append(files, l.watermark.f)
	}
	l.full = nil
	l.spares = nil
	l.active = nil
	all := []error{l.reader.close()}
	for _, f := range files {
		all = append(all, f.Close())
	}
	return errors.Join(all...)
}
