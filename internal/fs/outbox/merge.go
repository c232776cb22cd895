package outbox

import (
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/tasks"
)

// Small writes to a file merge into one operation, as in Nagle's algorithm (RFC 896): the first
// write is sent at once, and later writes join an open entry until the first is delivered. Otherwise
// every node would log and apply each line or page that a program writes.
//
// The first write to a new file in a remote shard stays open too (Write.First). Most such files are
// small, and are closed right after they were written. The entry then carries the whole file and the
// report of its close. A separate report would cost a later rename an operation, and often a sync.

const (
	// MaxMergedWrite is the size of the largest write that merges, in bytes.
	MaxMergedWrite = 32 << 10
	// MaxMergedParts is the greatest number of disjoint ranges in one merged entry.
	MaxMergedParts = 256

	maxMergedBytes = 128 << 10
	// mergeDelay is how long an entry stays open, unless it fills up or somebody waits for it.
	mergeDelay = 4 * time.Millisecond
)

func (w *Write) isMergeable() bool {
	return w.Handle != nil && w.Buffered && w.Parts == nil && len(w.Data) <= MaxMergedWrite
}

// merge adds a write to the open entry and returns that entry, or returns nil if the write needs an
// entry of its own.
func (o *Outbox) merge(w *Write) (state.Call, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.tailLocked() == nil {
		return nil, nil
	}
	if err := o.askLocked(&w.Maker); err != nil {
		return nil, err
	}
	e := o.tailLocked()
	if e == nil || !e.takes(w) || !e.join(w) {
		return nil, nil
	}
	grown := len(e.write.Data) - e.bytes
	e.bytes += grown
	w.File.bytes += grown
	o.room.bytes += grown
	o.unpaid += grown
	return e, nil
}

// takes reports whether one operation can stand for an open entry and a further write.
func (e *entry) takes(w *Write) bool {
	first := &e.write
	return first.Handle == w.Handle && first.Job == w.Job && first.Quota == w.Quota && first.Append == w.Append &&
		first.Page == w.Page && !w.Begins && !e.closes
}

// join adds the data of a write to an open entry, and reports whether it fit.
func (e *entry) join(w *Write) bool {
	all := &e.write
	last := &all.Parts[len(all.Parts)-1]
	length := int64(len(w.Data))
	switch {
	case !all.Append && last.Off <= w.Off && w.Off+length <= last.Off+last.Len: // w lies within the last part
		copy(all.Data[int64(len(all.Data))-last.Len+w.Off-last.Off:], w.Data)
		return true
	case len(all.Data)+len(w.Data) > maxMergedBytes:
		return false
	case last.Off+last.Len == w.Off:
		last.Len += length
	case all.Append || len(all.Parts) == MaxMergedParts:
		return false
	default:
		all.Parts = append(all.Parts, contents.Part{Off: w.Off, Len: length})
	}
	all.Data = append(all.Data, w.Data...)
	return true
}

// beginMergingLocked opens a new entry to later writes.
func (o *Outbox) beginMergingLocked(e *entry) {
	w := &e.write
	w.Parts = []contents.Part{{Off: w.Off, Len: int64(len(w.Data))}}
	w.Data = append(buffers.Get(maxMergedBytes)[:0], w.Data...)
	e.ownData = true
	if !o.lingering {
		o.lingering = true
		o.tasks.Go(o.linger)
	}
}

// endMergingLocked passes an open entry on to the next stage. It releases the mutex, but does not block.
func (o *Outbox) endMergingLocked(e *entry) {
	e.phase = preparing
	if len(e.write.Parts) == 1 {
		e.write.Parts = nil
	}
	tasks.Unlocked(&o.mu, func() { e.piece = o.divert(&e.write) })
	o.prepareLocked(e)
}

// linger ends each open entry after mergeDelay, once the file's earlier writes are delivered.
func (o *Outbox) linger() {
	ctx := context.Background()
	o.mu.Lock()
	defer o.mu.Unlock()
	for e := o.tailLocked(); e != nil && e.batch == nil; e = o.tailLocked() {
		o.collectLocked()
		switch left := e.began + mergeDelay - o.now(); {
		case e.phase != open:
		case left > 0:
			tasks.Unlocked(&o.mu, func() { _ = o.tasks.Sleep(ctx, left) }) // ctx does not end
		case e.write.File.entries.Load() > 1:
			_ = o.waitLocked(ctx, 0)
		default:
			o.endMergingLocked(e)
			tasks.Unlocked(&o.mu, o.router.Publish)
		}
	}
	o.lingering = false
}
