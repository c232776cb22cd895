package namespace

import (
	"encoding/binary"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// Limits are the limits of a quota. Zero Bytes or Files means unlimited.
type Limits struct {
	// File data; counted by package contents and enforced by the writing node.
	Bytes uint64 `cbor:"1,keyasint,omitempty"`
	Files uint64 `cbor:"2,keyasint,omitempty"` // inodes of all types, including the quota's directory

	History uint64 `cbor:"3,keyasint,omitempty"` // bytes of history; 0 is the default, see HistoryBudget
}

// Quota limits a directory tree, including the subtrees that have quotas of their own.
type Quota struct {
	Limits
	Dir     ids.Ino
	Used    uint64 // number of linked inodes charged to the quota or to its inner quotas
	Pending bool   // Inherit has yet to propagate the quota below Dir
	Meter

	Outer ids.Quota // the nearest enclosing quota, or 0
	Inner uint64    // number of quotas whose Outer is this quota

	// Remnant means that the quota was removed while it was inside another quota. Its inodes still
	// refer to it until Inherit reaches them. The record stays meanwhile, so that those inodes go
	// on counting for Outer. A remnant has no Dir and no Limits.
	Remnant bool
}

// SetQuota sets a directory's quota, or removes it if Limits is zero. Existing usage may exceed the
// new limits. Result: none. Errors: NotDirectory, NotFound if the directory or the quota to remove
// does not exist.
type SetQuota struct {
	Dir    ids.Ino `cbor:"1,keyasint,omitempty"`
	Limits `cbor:"2,keyasint,omitzero"`
}

// Inherit charges up to inheritBatch of Dir's entries, starting after the name After, to Dir's
// quota. An entry with a quota of its own keeps that quota, and Dir's quota becomes its Outer. Only
// entries that predate the quota need Inherit. SetQuota cannot charge them itself, because one
// operation on a large tree would stall the replicas. Result: see DecodeNext.
type Inherit struct {
	Dir   ids.Ino `cbor:"1,keyasint,omitempty"`
	After string  `cbor:"2,keyasint,omitempty"`
}

// Inherited clears Quota.Pending once the quota has been propagated to its whole tree. Result:
// none.
type Inherited struct {
	Quota ids.Quota `cbor:"1,keyasint,omitempty"`
}

// inheritBatch is the maximum number of inodes that one Inherit changes.
const inheritBatch = 512

// ChangesQuotas reports whether an encoded operation may change a quota's limits or the quota that
// a file is charged to.
func ChangesQuotas(op []byte) bool {
	return slices.Contains([]opcode.Code{opcode.SetQuota, opcode.Inherit, opcode.Refuse}, opcode.Of(op))
}

// Encode implements Op.
func (o SetQuota) Encode() []byte { return opcode.Encode(opcode.SetQuota, o) }

// Encode implements Op.
func (o Inherit) Encode() []byte { return opcode.Encode(opcode.Inherit, o) }

// Encode implements Op.
func (o Inherited) Encode() []byte { return opcode.Encode(opcode.Inherited, o) }

// DecodeNext parses the result of Inherit: the After of the next batch, or "" if the directory is
// finished. It fails with errs.Corrupt.
func DecodeNext(b []byte) (string, error) {
	d := decoder{codec.NewDecoder(b)}
	after := d.String(MaxName)
	return after, d.resultErr("inherit", b)
}

// GetQuota returns the record of a quota, which may be a Remnant, and whether the record exists. An
// inode that refers to a quota without a record is charged to no quota. So the removal of an
// outermost quota need not visit its inodes.
func GetQuota(r index.Reader, id ids.Quota) (Quota, bool) {
	if id == 0 {
		return Quota{}, false
	}
	v, ok := r.Get(quotaKey(id))
	if !ok {
		return Quota{}, false
	}
	return mustQuota(id, v), true
}

// Quotas calls fn for all quotas and remnants, until fn returns false.
func Quotas(r index.Reader, fn func(id ids.Quota, q Quota) bool) {
	from, to := table.Range(table.Quota)
	r.Scan(from, to, func(k, v []byte) bool {
		id := ids.Quota(table.KeyIno(k))
		return fn(id, mustQuota(id, v))
	})
}

func (q *Quota) encode() []byte {
	b := codec.AppendUvarints(codec.AppendBool(nil, q.Pending), uint64(q.Dir), q.Bytes, q.Files, q.History, q.Used,
		q.Metadata, q.logged, uint64(q.loggedAt), uint64(q.Outer), q.Inner)
	return codec.AppendBool(b, q.Remnant)
}

func decodeQuota(b []byte) (Quota, error) {
	d := decoder{codec.NewDecoder(b)}
	q := Quota{
		Pending: d.Bool(), Dir: d.ino(), Limits: Limits{Bytes: d.Uvarint(), Files: d.Uvarint(), History: d.Uvarint()},
		Used: d.Uvarint(), Meter: Meter{Metadata: d.Uvarint(), logged: d.Uvarint(), loggedAt: d.timestamp()},
	}
	// A record from a backup before format 27 says nothing about nesting. Pending makes the leader
	// walk the tree with Inherit, which finds the inner quotas.
	if d.Len() == 0 {
		q.Pending = true
	} else {
		q.Outer = ids.Quota(d.Uvarint())
		q.Inner = d.Uvarint()
		q.Remnant = d.Bool()
	}
	if !d.Done() {
		return Quota{}, errs.New(errs.Corrupt, "malformed quota record %x", b)
	}
	return q, nil
}

func mustQuota(id ids.Quota, v []byte) Quota {
	q, err := decodeQuota(v)
	if err != nil {
		panicf("T6: quota %d: %v", id, err)
	}
	return q
}

// An account is a quota that the operation has loaded or created. Each quota is loaded once.
type account struct {
	Quota
	id      ids.Quota
	outer   *account // of Quota.Outer
	growth  int64    // metadata bytes added by this operation
	changed bool
	removed bool // the quota does not exist; if changed is set, this operation removed it
}

// account loads a quota and its outer quotas. It returns nil if the quota does not exist.
func (c *change) account(id ids.Quota) *account {
	if id == 0 {
		return nil
	}
	for _, a := range c.accounts {
		if a.id == id {
			return a.live()
		}
	}
	q, ok := GetQuota(c.r, id)
	a := &account{Quota: q, id: id, removed: !ok}
	c.accounts = append(c.accounts, a)
	a.outer = c.account(q.Outer)
	return a.live()
}

// quotaOf returns the innermost quota that applies to an inode, or nil. It is never a remnant.
func (c *change) quotaOf(n *loadedInode) *account {
	a := c.account(n.Quota)
	if a != nil && a.Remnant {
		return a.outer
	}
	return a
}

func (a *account) live() *account {
	if a.removed {
		return nil
	}
	return a
}

// addFiles adjusts the file counts of a quota and of its outer quotas. It does nothing on a nil
// account.
func (a *account) addFiles(files int64) {
	for ; a != nil; a = a.outer {
		a.Used += uint64(files)
		a.changed = true
	}
}

func (a *account) remove() {
	a.removed = true
	a.changed = true
}

// quotaID returns the value for Inode.Quota, which is 0 for a nil account.
func (a *account) quotaID() ids.Quota {
	if a == nil {
		return 0
	}
	return a.id
}

// ownQuota returns the quota rooted at n, or nil.
func (c *change) ownQuota(n *loadedInode) *account {
	if a := c.account(n.Quota); a != nil && a.Dir == n.ino {
		return a
	}
	return nil
}

// atFileLimit reports whether one of dir's quotas allows no more inodes.
func (c *change) atFileLimit(dir *loadedInode) bool {
	for a := c.account(dir.Quota); a != nil; a = a.outer {
		if c.enforces(a) && a.Files > 0 && a.Used >= a.Files {
			return true
		}
	}
	return false
}

// enforces reports whether the limits of a quota can refuse the operation. All quotas can, except
// the outer quotas of a step.
//
// A step has already returned to its caller, so every quota keeps room for the queues below it
// (isNear). But Inherit recalls no lease, and may use up that room by charging old files to an
// outer quota. The step then exceeds the outer limit a little. Refusing the step would lose the
// queue.
func (c *change) enforces(a *account) bool {
	return c.called == 0 || !slices.ContainsFunc(c.accounts, func(inner *account) bool { return inner.outer == a })
}

// withinQuotaTree reports whether n can be linked into the directory to without crossing a quota
// boundary (T11). from is the source directory of a rename, or nil for a new link.
func (c *change) withinQuotaTree(n, from, to *loadedInode) bool {
	if n.Quota == to.Quota || from == to {
		return true
	}
	a := c.quotaOf(to)
	if c.quotaOf(n) == a || c.ownQuota(n) != nil || from != nil && c.quotaOf(from) == a {
		return true
	}
	// While the quota is Pending, n may be in its tree although Inherit has not reached n yet, and
	// a move within the tree must not fail. But n must already count for the outer quotas, or else
	// the move would bring n past their limits.
	return a != nil && a.Pending && c.quotaOf(n).isWithin(a.outer)
}

// recharge moves a linked inode to another quota.
func (c *change) recharge(n *loadedInode, to *account) {
	c.account(n.Quota).addFiles(-1)
	to.addFiles(1)
	n.Quota = to.quotaID()
	n.dirty = true
}

func (o SetQuota) apply(c *change) (errs.Kind, []byte) {
	c.trees = append(c.trees, o.Dir)
	dir := c.inode(o.Dir)
	switch {
	case dir == nil || dir.IsDir() && dir.Nlink == 0:
		return errs.NotFound, nil
	case !dir.IsDir():
		return errs.NotDirectory, nil
	}
	own := c.ownQuota(dir)
	switch {
	case o.Limits != Limits{} && own != nil:
		own.Limits = o.Limits
		own.changed = true
	case o.Limits != Limits{}:
		count := c.counters()
		own = &account{
			Quota: Quota{Limits: o.Limits, Dir: dir.ino, Pending: dir.Entries > 0}, id: ids.Quota(count.next),
		}
		count.next++
		c.accounts = append(c.accounts, own)
		own.nestIn(c.quotaOf(dir))
		c.recharge(dir, own)
	case own == nil:
		return errs.NotFound, nil
	default:
		var parent *account
		if dir.ino != ids.RootIno {
			parent = c.quotaOf(c.mustInode(dir.Parent))
		}
		own.nestIn(parent)
		parent = own.outer
		c.recharge(dir, parent)
		c.dissolve(own)
		if parent != nil && dir.Entries > 0 {
			parent.Pending = true
		}
		// The outer quota may not count all these files yet. Once it does, it may refuse the queued
		// steps elsewhere in its tree, whose calls have returned. So those queues must drain too (T17).
		if parent != nil {
			c.trees = append(c.trees, parent.Dir)
		}
	}
	return errs.OK, nil
}

func (o Inherit) apply(c *change) (errs.Kind, []byte) {
	dir := c.inode(o.Dir)
	switch {
	case dir == nil:
		return errs.NotFound, nil
	case !dir.IsDir():
		return errs.NotDirectory, nil
	}
	to := c.quotaOf(dir)
	left := inheritBatch
	next := ""
	List(c.r, o.Dir, o.After, func(name string, ino ids.Ino, _ Type) bool {
		if n, err := Stat(c.r, ino); err != nil || n.Quota == to.quotaID() {
			return true
		}
		if n := c.mustInode(ino); c.ownQuota(n) == nil {
			c.recharge(n, to)
		} else {
			c.ownQuota(n).nestIn(to)
		}
		left--
		if left == 0 {
			next = name
		}
		return left > 0
	})
	return errs.OK, codec.AppendBytes(nil, next)
}

func (o Inherited) apply(c *change) (errs.Kind, []byte) {
	a := c.account(o.Quota)
	if a == nil {
		return errs.NotFound, nil
	}
	a.Pending = false
	a.changed = true
	for _, id := range c.inside(a, func(q *Quota) bool { return q.Remnant }) {
		c.account(id) // dropUnusedRemnants looks only at loaded quotas
	}
	return errs.OK, nil
}

func quotaKey(id ids.Quota) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 9), table.Quota), uint64(id))
}

// checkQuotas verifies each quota against the inodes charged to it.
func (c *checker) checkQuotas() {
	records := map[ids.Quota]Quota{}
	inner := map[ids.Quota]uint64{}
	Quotas(c.r, func(id ids.Quota, q Quota) bool {
		records[id] = q
		inner[q.Outer]++
		return true
	})
	files := map[ids.Quota]uint64{}
	metadata := map[ids.Quota]int64{}
	for ino, n := range c.inodes {
		if n.Quota == 0 {
			continue
		}
		size := n.charge().bytes + xattrsSize(c.r, ino)
		for id, depth := n.Quota, 0; id != 0; id, depth = records[id].Outer, depth+1 {
			if depth > len(records) {
				c.report("T11: quota %d is inside itself", id)
				return
			}
			metadata[id] += size
			if n.Nlink > 0 {
				files[id]++
			}
		}
	}
	Quotas(c.r, func(id ids.Quota, q Quota) bool {
		if dir, ok := c.inodes[q.Dir]; !q.Remnant && (!ok || !dir.IsDir() || dir.Quota != id || dir.Nlink == 0) {
			c.report("T11: quota %d is rooted at inode %d, which does not have it", id, q.Dir)
		}
		if outer, ok := records[q.Outer]; outer.Remnant || !ok && (q.Outer != 0 || q.Remnant) {
			c.report("T11: quota %d is inside quota %d, which does not exist", id, q.Outer)
		}
		if q.Inner != inner[id] {
			c.report("T11: quota %d has %d quotas inside, counted %d", id, q.Inner, inner[id])
		}
		if int64(q.Metadata) != metadata[id] {
			c.report("T13: quota %d has %d bytes of metadata, counted %d", id, q.Metadata, metadata[id])
		}
		if q.Used != files[id] {
			c.report("T11: %d files are charged to quota %d, counted %d", q.Used, id, files[id])
		}
		return true
	})
}
