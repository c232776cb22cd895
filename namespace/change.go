package namespace

import (
	"cmp"
	"encoding/binary"
	"fmt"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

// A change is the transaction of one operation. It buffers writes, which reach the index only if
// the operation succeeds (T5). So r does not show the operation's own writes.
type change struct {
	format dataformat.Format // whose rules apply
	r      index.Reader
	now    int64
	author ids.Author
	trees  []ids.Ino // the operation must wait for the exclusive leases in these trees

	// These are set for a Step.
	called  int64   // Step.Called; 0 if the operation is not a step
	number  ids.Ino // Step.Ino
	refused bool    // a history budget would have refused the operation, were it not a step

	inodes   []*loadedInode
	accounts []*account
	writes   []write
	count    *counters

	// Inline backing arrays, so that a typical change takes a single allocation.
	inodeBuf [4]*loadedInode
	writeBuf [6]write
}

// A loadedInode is an inode that the operation has read or created. Each inode is loaded once, so
// all references to it within the operation share one copy.
type loadedInode struct {
	Inode
	ino    ids.Ino
	dirty  bool
	stored charge // charge before the operation; zero for a new inode
	before access // likewise

	isNew           bool // the operation has created the inode
	lostSubdir      bool // the operation has removed or renamed a subdirectory, and so changed Paths
	changedXattr    bool // the operation has set or removed an extended attribute
	gotCapabilities bool // the operation has set CapabilityXattr
}

// A write is a buffered put or delete.
type write struct {
	key, value []byte
	remove     bool
	isNew      bool // the key is known not to exist
}

// counters is the record of namespace-wide inode counters.
type counters struct {
	next   ids.Ino // the next inode number
	inodes uint64  // number of existing inodes
}

func newChange(f dataformat.Format, r index.Reader, now int64) *change {
	c := &change{format: f, r: r, now: now}
	c.inodes = c.inodeBuf[:0]
	c.writes = c.writeBuf[:0]
	return c
}

func panicf(format string, args ...any) { panic("namespace: " + fmt.Sprintf(format, args...)) }

// inode loads an inode, or returns nil if it does not exist. A caller that modifies the inode must
// call touch or set dirty, or else the modification is not stored.
func (c *change) inode(ino ids.Ino) *loadedInode {
	for _, n := range c.inodes {
		if n.ino == ino {
			return n
		}
	}
	v, ok := c.r.Get(InodeKey(ino))
	if !ok {
		return nil
	}
	n := &loadedInode{Inode: mustInode(ino, v), ino: ino}
	n.stored = n.charge()
	n.before = n.access()
	c.inodes = append(c.inodes, n)
	return n
}

// mustInode loads an inode that a directory entry refers to, and that therefore exists (T2).
func (c *change) mustInode(ino ids.Ino) *loadedInode {
	n := c.inode(ino)
	if n == nil {
		panicf("T2: an entry names inode %d, which does not exist", ino)
	}
	return n
}

// touch marks the inode dirty and sets its ctime and author to those of the operation.
func (c *change) touch(n *loadedInode) *loadedInode {
	// The holder chooses the time of a step, but the ctime must advance. A holder that repeated the
	// old ctime could hide the change from programs that compare ctimes, such as incremental
	// backups.
	if c.called != 0 && !n.dirty {
		c.called = max(c.called, n.ChangeTime()+1)
	}
	n.Ctime = c.now
	n.CtimeCalled = c.called
	n.dirty = true
	n.Author = c.author
	return n
}

// touchDir is like touch, but also sets the mtime of a directory whose entries changed.
func (c *change) touchDir(n *loadedInode) {
	n.Mtime = c.callTime()
	c.touch(n)
}

// callTime returns the time of the operation as stat(2) shows it.
func (c *change) callTime() int64 { return cmp.Or(c.called, c.now) }

// dir loads a directory and checks that entries may be added to it.
func (c *change) dir(ino ids.Ino) (*loadedInode, errs.Kind) {
	n := c.inode(ino)
	switch {
	case n == nil:
		return nil, errs.NotFound
	case !n.IsDir():
		return nil, errs.NotDirectory
	case n.Nlink == 0:
		return nil, errs.NotFound
	case n.Flags&Immutable != 0:
		return nil, errs.NotPermitted
	}
	return n, errs.OK
}

// entry looks up a name in a directory.
func (c *change) entry(parent ids.Ino, name string) (ids.Ino, Type, bool) {
	v, ok := c.r.Get(DirentKey(parent, name))
	if !ok {
		return 0, 0, false
	}
	ino, t := mustDirent(parent, name, v)
	return ino, t, true
}

// add assigns a number and initial times to a new inode, and charges it to its quota.
func (c *change) add(inode Inode) *loadedInode {
	count := c.counters()
	n := c.touch(&loadedInode{Inode: inode, ino: c.number, isNew: true})
	n.Atime = c.callTime()
	n.Mtime = c.callTime()
	n.Btime = c.now
	n.BtimeCalled = c.called
	if c.called == 0 {
		n.ino = count.next
		count.next++
	}
	count.inodes++
	c.inodes = append(c.inodes, n)
	if n.Nlink > 0 {
		c.account(n.Quota).addFiles(1)
	}
	return n
}

func (c *change) put(key, value []byte) { c.writes = append(c.writes, write{key: key, value: value}) }
func (c *change) delete(key []byte)     { c.writes = append(c.writes, write{key: key, remove: true}) }

// orphan adds the orphan record of an inode that lost its last link in dir, or was created there
// without one.
func (c *change) orphan(ino, dir ids.Ino) {
	o := Orphan{Since: hlc.Timestamp(c.now), Dir: dir}
	c.writes = append(c.writes, write{key: orphanKey(ino), value: o.encode(), isNew: true})
}

// counters loads the counters for modification.
func (c *change) counters() *counters {
	if c.count == nil {
		count := loadCounters(c.r)
		c.count = &count
	}
	return c.count
}

// eachWrite calls fn for the buffered changes.
func (c *change) eachWrite(fn func(write)) {
	for _, n := range c.inodes {
		if n.dirty {
			fn(write{key: InodeKey(n.ino), value: n.Encode(), isNew: n.isNew})
		}
	}
	for _, a := range c.accounts {
		if a.changed {
			fn(write{key: quotaKey(a.id), value: a.encode(), remove: a.removed})
		}
	}
	for _, w := range c.writes {
		fn(w)
	}
	if c.count != nil {
		fn(write{key: counterKey(), value: c.count.encode()})
	}
}

// commit writes the buffered changes to w.
func (c *change) commit(w index.Writer) {
	c.eachWrite(func(wr write) {
		switch {
		case wr.remove && table.Unversioned(wr.key):
			w.DeleteUnversioned(wr.key)
		case wr.remove:
			w.Delete(wr.key)
		case wr.isNew:
			w.Add(wr.key, wr.value)
		case table.Unversioned(wr.key):
			w.PutUnversioned(wr.key, wr.value)
		default:
			w.Put(wr.key, wr.value)
		}
	})
}

func (n *counters) encode() []byte {
	return binary.AppendUvarint(binary.AppendUvarint(nil, uint64(n.next)), n.inodes)
}

// loadCounters reads the counters, or returns their initial values before Init.
func loadCounters(r index.Reader) counters {
	v, ok := r.Get(counterKey())
	if !ok {
		return counters{next: ids.RootIno}
	}
	d := decoder{codec.NewDecoder(v)}
	n := counters{next: d.ino(), inodes: d.Uvarint()}
	if !d.Done() {
		panicf("T6: malformed counters %x", v)
	}
	return n
}

// LastInode returns the highest inode number that has been given out or skipped.
func LastInode(r index.Reader) ids.Ino { return loadCounters(r).next - 1 }

// minForgottenInodes is the least that SkipForgottenInodes skips. The value is small enough to
// leave the inode numbers of most filesystems within 32 bits, which some programs need.
const minForgottenInodes = 1 << 28

// SkipForgottenInodes advances the next inode number of a namespace that has lost its latest
// changes. The lost changes may have created files whose contents the data shards still have. A new
// file that reused such a number would show the lost file's bytes.
//
// The function assumes that the lost changes used fewer numbers than minForgottenInodes, or fewer
// than all earlier changes did. The lost changes may include an earlier call of this function.
// skipped is then the LastInode after that call, and otherwise 0.
func SkipForgottenInodes(w index.Writer, skipped ids.Ino) {
	if n := loadCounters(w); n.inodes > 0 {
		n.next = max(n.next, skipped+1)
		n.skipForgotten()
		w.Put(counterKey(), n.encode())
	}
}

func (n *counters) skipForgotten() { n.next += max(n.next, minForgottenInodes) }
