package lease

import (
	"context"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A newInode is an inode whose creation is queued. For a regular file it also has the first
// contents. The sender stores the contents before the batch gives the file a name, so the contents
// may grow only while the batch is open.
type newInode struct {
	batch   *batch
	step    int
	parent  ids.Ino
	regular bool
	author  ids.Author
	fill    contents.Fill // Called is 0 if the data shard needs no record
	data    []byte
}

// maxFill limits the queued contents of one file. A larger file spends its time on sending bytes,
// so queueing would gain little.
const maxFill = 512 << 10

func (h *Holder) addInodeLocked(b *batch, a *attempt) {
	d := h.delegation
	create := a.Op.(namespace.Create)
	n := &newInode{batch: b, step: len(b.Steps), parent: create.Parent, author: a.Author, regular: a.Opens}
	n.fill = contents.Fill{Ino: a.step.Ino, Quota: d.quota}
	h.queue.created[a.step.Ino] = n
	b.created = append(b.created, n)
	d.numbers = d.numbers.After(a.step.Ino)
	if a.Opens {
		b.writers = append(b.writers, n)
	}
	if create.Mode&namespace.ModeType == namespace.Directory.Mode() {
		d.dirs[a.step.Ino] = d.dirs[create.Parent]
		b.dirs = append(b.dirs, a.step.Ino)
	}
}

// fill changes the queued contents of a new file with edit, and reports whether it could. If not,
// the caller goes on with a direct operation, which drains the queue. So the batch stops waiting
// for the file to be closed.
func (h *Holder) fill(ino ids.Ino, edit func(n *newInode, now int64) bool) bool {
	accepted := h.cfg.WriteBack && h.accepts(ids.ShardOf(ino, h.cfg.Shards))
	h.mu.Lock()
	defer h.mu.Unlock()
	n := h.queue.created[ino]
	if n == nil || n.batch.sealed {
		return false
	}
	now := h.callTimeLocked()
	if !accepted || h.termLocked() == 0 || !edit(n, now) {
		h.stopWaitingLocked(n)
		return false
	}
	n.fill.Called = now
	h.delegation.used = h.cfg.Monotonic()
	return true
}

func (h *Holder) stopWaitingLocked(n *newInode) {
	b := n.batch
	b.writers = slices.DeleteFunc(b.writers, func(o *newInode) bool { return o == n })
	if b.closing {
		h.changed.Broadcast()
	}
}

// Write queues a write at the end of a file whose creation is queued. If Write returns false, the
// caller must submit a direct write. Write copies data, and does not block.
func (h *Holder) Write(ino ids.Ino, off int64, data []byte) bool {
	return h.fill(ino, func(n *newInode, now int64) bool {
		q := &h.queue
		step := &n.batch.Steps[n.step]
		if step.Closed || off != int64(len(n.data)) || len(n.data)+len(data) > maxFill || q.bytes+len(data) > q.maxBytes {
			return false
		}
		n.data = append(n.data, data...)
		q.bytes += len(data)
		step.Written = true
		n.fill.Mtime = now
		n.fill.Set |= contents.MtimeSet
		return true
	})
}

// SetTimes is like Write for utimensat(2).
func (h *Holder) SetTimes(ino ids.Ino, atime, mtime contents.Time) bool {
	return h.fill(ino, func(n *newInode, now int64) bool {
		n.fill.Set |= atime.Apply(&n.fill.Atime, now, contents.AtimeSet) | mtime.Apply(&n.fill.Mtime, now, contents.MtimeSet)
		return true
	})
}

// Close ends the first version of a file whose creation is queued. If Close returns true, the batch
// tells watchers that the file was closed. Otherwise the caller must submit a contents.Closed.
// Close does not block.
func (h *Holder) Close(ino ids.Ino) (reported bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := h.queue.created[ino]
	if n == nil || n.batch.sealed {
		return false
	}
	n.batch.Steps[n.step].Closed = true
	h.stopWaitingLocked(n)
	return true
}

// QueuedAttr returns the attributes that the data shard will have for a file whose creation is
// queued. It does not block.
func (h *Holder) QueuedAttr(ino ids.Ino) (a contents.Attr, queued bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := h.queue.created[ino]
	if n != nil && n.fill.Called != 0 {
		a = n.fill.Attr(int64(len(n.data)))
	}
	// The namespace may have applied the batch, while the result has not reached this mount. Only
	// the lease then keeps other mounts from writing to the file, so the attributes count only
	// within the term.
	return a, n != nil && !h.delegation.ending && h.termLocked() > 0
}

// AwaitCreated is Drain if the creation of an inode is queued, and otherwise does nothing.
func (h *Holder) AwaitCreated(ctx context.Context, ino ids.Ino) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := h.queue.created[ino]
	if n == nil {
		return nil
	}
	h.stopWaitingLocked(n)
	return h.drainLocked(ctx)
}
