package batch

import (
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A newInode is an inode whose creation is queued. For a regular file it also has the first
// contents. The contents are stored before the batch gives the file a name, so the contents may
// grow only while the batch is open.
type newInode struct {
	batch   *Batch
	step    int
	parent  ids.Ino
	regular bool
	author  ids.Author
	thread  uint32        // Step.Thread
	fill    contents.Fill // Called is 0 if the data shard needs no record
	data    []byte
}

// maxFill limits the queued contents of one file. A larger file spends its time on sending bytes,
// so queueing would gain little.
const maxFill = 512 << 10

func (q *Queue) addInodeLocked(b *Batch, s *Step) {
	n := &newInode{batch: b, step: len(b.op.Steps), parent: s.Create.Parent, author: s.Author, thread: s.Thread, regular: s.Opens}
	n.fill = contents.Fill{Ino: s.Ino, Quota: s.Quota}
	q.created[s.Ino] = n
	b.created = append(b.created, n)
	if s.Opens {
		b.writers = append(b.writers, n)
	}
	if s.Create.Mode&namespace.ModeType == namespace.Directory.Mode() {
		b.dirs = append(b.dirs, s.Ino)
	}
}

// Creates reports whether the creation of an inode is queued.
func (q *Queue) Creates(ino ids.Ino) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.created[ino] != nil
}

// Attr returns the attributes that the data shard will have for a file whose creation is queued.
func (q *Queue) Attr(ino ids.Ino) (a contents.Attr, queued bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := q.created[ino]
	if n != nil && n.fill.Called != 0 {
		a = n.fill.Attr(int64(len(n.data)))
	}
	return a, n != nil
}

// edit calls fn for an inode that the open batch creates, and returns its result. Otherwise it returns false.
func (q *Queue) edit(ino ids.Ino, fn func(*newInode) bool) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := q.created[ino]
	return n != nil && !n.batch.sealed && fn(n)
}

// Write adds a copy of data at the end of a file that the open batch creates, and reports whether it
// could. now is the time of the call, in Unix nanoseconds.
func (q *Queue) Write(ino ids.Ino, off int64, data []byte, now int64) bool {
	return q.edit(ino, func(n *newInode) bool {
		step := &n.batch.op.Steps[n.step]
		if step.Closed || off != int64(len(n.data)) || len(n.data)+len(data) > maxFill || q.bytes+len(data) > q.maxBytes {
			return false
		}
		n.data = append(n.data, data...)
		q.bytes += len(data)
		step.Written = true
		n.fill.Mtime = now
		n.fill.Set |= contents.MtimeSet
		n.fill.Called = now
		return true
	})
}

// SetTimes is like Write for utimensat(2).
func (q *Queue) SetTimes(ino ids.Ino, atime, mtime contents.Time, now int64) bool {
	return q.edit(ino, func(n *newInode) bool {
		n.fill.Set |= atime.Apply(&n.fill.Atime, now, contents.AtimeSet) | mtime.Apply(&n.fill.Mtime, now, contents.MtimeSet)
		n.fill.Called = now
		return true
	})
}

// Close ends the first version of a file that the open batch creates, and reports whether it could.
// The batch then tells watchers that the file was closed.
func (q *Queue) Close(ino ids.Ino) bool {
	q.StopWaiting(ino)
	return q.edit(ino, func(n *newInode) bool {
		n.batch.op.Steps[n.step].Closed = true
		return true
	})
}

// StopWaiting makes IsWaiting ignore a file, whose further changes will not be queued.
func (q *Queue) StopWaiting(ino ids.Ino) {
	q.edit(ino, func(n *newInode) bool {
		n.batch.writers = slices.DeleteFunc(n.batch.writers, func(o *newInode) bool { return o == n })
		return true
	})
}

// IsWaiting reports whether the open batch has a new file that is still open, other than the files
// that one thread has created. The thread 0 excepts no file.
func (q *Queue) IsWaiting(except uint32) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	b := q.openLocked()
	return b != nil && slices.ContainsFunc(b.writers, func(n *newInode) bool { return except == 0 || n.thread != except })
}

// A Fill is the operation that stores the first contents of a new file.
type Fill struct {
	Ino      ids.Ino
	Op, Data []byte
	// Empty says that the file has not been changed since its creation. Its data shard then needs the
	// operation only if the shard has lost data.
	Empty bool
}

// Fills returns the contents of the files that a batch creates.
func (b *Batch) Fills() (fills []Fill) {
	for _, n := range b.created {
		op := n.fill
		empty := op.Called == 0
		if empty {
			op.Called = b.op.Steps[n.step].Called
		}
		if n.regular || !empty {
			fills = append(fills, Fill{op.Ino, contents.WithAuthor(op.Encode(), n.author), n.data, empty})
		}
	}
	return fills
}
