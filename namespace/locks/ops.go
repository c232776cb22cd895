package locks

import (
	"encoding/binary"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// SetLock acquires a lock, replacing the owner's locks in the range. If another owner holds a
// conflicting lock, the request is denied or, with Wait, queued until the conflict ends. A state
// machine cannot block, so a queued request returns Result.Waiting. Resubmitting the operation with
// the same Ticket tells whether the lock has been granted since.
//
// As in flock(2), converting a Flock lock to the other mode first releases the old lock. So two
// owners that both upgrade a shared lock do not wait for each other.
//
// Result: Result. Errors: Deadlock, NoLocks.
type SetLock struct {
	Ino    ids.Ino // the inode need not exist
	Lock   Lock
	Wait   bool
	Ticket uint64 // distinguishes concurrent requests of one owner
	// Detect enables deadlock detection. It is set if the owner is a process, not an open file.
	// Several processes can share an open file, and one of them can unlock while another waits, so
	// a cycle through an open file need not be a deadlock.
	Detect bool
}

// Unlock releases an owner's flock or fcntl locks in a range. Result: none. Errors: NoLocks if
// splitting a lock would leave too many.
type Unlock struct {
	Ino        ids.Ino
	Owner      Owner
	Flock      bool
	Start, End uint64
}

// TestLock finds a conflicting lock, like F_GETLK. Result: Result.
type TestLock struct {
	Ino  ids.Ino
	Lock Lock
}

// CancelLock removes a queued request, for example after a signal has interrupted the call. Result:
// Result, with Granted set if the request was no longer queued. An Unlock may have granted the lock
// just before the cancellation, and the caller must learn that it holds the lock.
type CancelLock struct {
	Ino    ids.Ino `cbor:"1,keyasint,omitempty"`
	Owner  Owner   `cbor:"2,keyasint,omitzero"`
	Ticket uint64  `cbor:"3,keyasint,omitempty"`
}

// ReleaseNode removes the locks and queued requests of a node that has left or restarted, for all
// incarnations up to and including Incarnation. Result: none.
type ReleaseNode struct {
	Node        ids.NodeID `cbor:"1,keyasint,omitempty"`
	Incarnation uint32     `cbor:"2,keyasint,omitempty"`
}

// Result is the result of SetLock, TestLock and CancelLock.
type Result struct {
	Granted bool
	Waiting bool // the SetLock request is queued
	Holder  Lock // the conflicting lock, unless Granted
}

func (r Result) encode() []byte {
	b := codec.AppendBool(codec.AppendBool(make([]byte, 0, 32), r.Granted), r.Waiting)
	return r.Holder.append(b, false)
}

// DecodeResult parses the result of SetLock, TestLock and CancelLock.
func DecodeResult(b []byte) (Result, error) {
	d := decoder{codec.NewDecoder(b)}
	r := Result{Granted: d.Bool(), Waiting: d.Bool()}
	r.Holder, _ = d.lock()
	if !d.Done() {
		return Result{}, errs.New(errs.Corrupt, "malformed lock result of %d bytes", len(b))
	}
	return r, nil
}

// ChangesLocks reports whether an encoded operation may end a wait for a lock.
func ChangesLocks(op []byte) bool {
	return opcode.Of(op) >= opcode.SetLock && opcode.Of(op) <= opcode.ReleaseNode
}

// RevokesLocks reports whether an encoded operation that the node by has submitted releases locks
// of another node. If so, it returns the other node and the highest incarnation affected. A holder
// that may still write must be stopped first (fenced), or its delayed writes could land on top of
// the next holder's writes.
func RevokesLocks(op []byte, by ids.NodeID) (from ids.NodeID, incarnation uint32, ok bool) {
	if opcode.Of(op) != opcode.Unlock && opcode.Of(op) != opcode.ReleaseNode {
		return 0, 0, false
	}
	decoded, err := Decode(op)
	if err != nil {
		return 0, 0, false
	}
	switch o := decoded.(type) {
	case Unlock:
		from = o.Owner.Node
		incarnation = o.Owner.Incarnation
	case ReleaseNode:
		from = o.Node
		incarnation = o.Incarnation
	}
	return from, incarnation, from != by && from != 0
}

// ReleasesNode reports whether an encoded operation is a ReleaseNode.
func ReleasesNode(op []byte) bool { return opcode.Of(op) == opcode.ReleaseNode }

// HoldsLocks reports whether a node holds any lock under an incarnation up to the given one.
func HoldsLocks(r index.Reader, node ids.NodeID, incarnation uint32) (holds bool) {
	from, to := table.Range(table.Lock)
	r.Scan(from, to, func(_, v []byte) bool {
		f, _ := decodeLocks(v)
		holds = slices.ContainsFunc(f.held, func(l Lock) bool {
			return l.Owner.Node == node && l.Owner.Incarnation <= incarnation
		})
		return !holds
	})
	return holds
}

// NoOp returns an encoded operation that succeeds and changes nothing, because no node has the ID
// 0. ChangesLocks is true for the operation, so a gateway can use it to wake a client's waiters
// without revealing another mount's lock.
func NoOp() []byte { return ReleaseNode{}.Encode() }

// Encode implements Op.
func (o SetLock) Encode() []byte {
	b := binary.AppendUvarint(append(make([]byte, 0, 64), byte(opcode.SetLock)), uint64(o.Ino))
	b = codec.AppendBool(o.Lock.append(b, o.Detect), o.Wait)
	return binary.AppendUvarint(b, o.Ticket)
}

// Encode implements Op.
func (o Unlock) Encode() []byte {
	b := binary.AppendUvarint(append(make([]byte, 0, 64), byte(opcode.Unlock)), uint64(o.Ino))
	l := Lock{Owner: o.Owner, Flock: o.Flock, Start: o.Start, End: o.End}
	return l.append(b, false)
}

// Encode implements Op.
func (o TestLock) Encode() []byte {
	return o.Lock.append(binary.AppendUvarint([]byte{byte(opcode.TestLock)}, uint64(o.Ino)), false)
}

// Encode implements Op.
func (o CancelLock) Encode() []byte { return opcode.Encode(opcode.CancelLock, o) }

// Encode implements Op.
func (o ReleaseNode) Encode() []byte { return opcode.Encode(opcode.ReleaseNode, o) }

func (o SetLock) apply(tx Tx) (errs.Kind, []byte) {
	f := loadLocks(tx.Before(), o.Ino)
	if o.Wait && f.waiterIndex(o.Lock.Owner, o.Ticket) >= 0 {
		return o.result(f.firstConflict(&o.Lock), true)
	}
	changed := o.Lock.Flock && f.releaseForConversion(&o.Lock)
	if changed {
		grant(tx, o.Ino, &f)
	}
	holder := f.firstConflict(&o.Lock)
	switch {
	case holder != nil && !o.Wait:
	case len(f.held)+len(f.waiting) >= MaxLocks:
		return errs.NoLocks, nil
	case holder == nil:
		f.set(o.Lock)
		grant(tx, o.Ino, &f) // a write lock that becomes a read lock may unblock waiters
		changed = true
	case o.Detect && wouldDeadlock(tx, &f, &o.Lock):
		return errs.Deadlock, nil
	default:
		f.waiting = append(f.waiting, waiter{Lock: o.Lock, ticket: o.Ticket, detect: o.Detect})
		if o.Detect {
			tx.Put(waitKey(o.Lock.Owner, o.Ino), nil)
		}
		changed = true
	}
	if changed {
		saveLocks(tx, o.Ino, &f)
	}
	return o.result(holder, holder != nil && o.Wait)
}

func (o SetLock) result(holder *Lock, waiting bool) (errs.Kind, []byte) {
	res := Result{Granted: holder == nil && !waiting, Waiting: waiting}
	if holder != nil {
		res.Holder = *holder
	}
	return errs.OK, res.encode()
}

// releaseForConversion drops the flock lock that l's owner holds in the other mode, and reports
// whether there was one.
func (f *fileLocks) releaseForConversion(l *Lock) bool {
	for i := range f.held {
		if h := &f.held[i]; h.Flock && h.Owner == l.Owner && h.Exclusive != l.Exclusive {
			f.held = slices.Delete(f.held, i, i+1)
			return true
		}
	}
	return false
}

// grant grants, in FIFO order, every queued request that no longer conflicts.
func grant(tx Tx, ino ids.Ino, f *fileLocks) {
	for i := 0; i < len(f.waiting); i++ {
		w := f.waiting[i]
		if f.firstConflict(&w.Lock) != nil {
			continue
		}
		endWait(tx, ino, f, i)
		f.set(w.Lock)
		i = -1 // start over: a downgrade may unblock earlier waiters
	}
}

// endWait removes a waiter. The wait record stays if another thread of the owner is waiting for the
// same file, because both requests share the record.
func endWait(tx Tx, ino ids.Ino, f *fileLocks, i int) {
	w := f.waiting[i]
	f.waiting = slices.Delete(f.waiting, i, i+1)
	others := slices.ContainsFunc(f.waiting, func(v waiter) bool { return v.detect && v.Owner == w.Owner })
	if w.detect && !others {
		tx.Delete(waitKey(w.Owner, ino))
	}
}

// saveLocks writes the locks of a file back.
func saveLocks(tx Tx, ino ids.Ino, f *fileLocks) {
	if len(f.held)+len(f.waiting) == 0 {
		tx.Delete(lockKey(ino))
		return
	}
	tx.Put(lockKey(ino), f.encode())
}

// maxDeadlockSearch bounds the owners that deadlock detection visits, because all other operations
// wait for the search. Longer cycles go undetected.
const maxDeadlockSearch = 4096

// wouldDeadlock reports whether waiting for l would close a cycle in the wait-for graph. f holds
// the locks of l's file.
func wouldDeadlock(tx Tx, f *fileLocks, l *Lock) bool {
	seen := map[Owner]bool{}
	var next []Owner
	addBlockers := func(f *fileLocks, l *Lock) {
		for i := range f.held {
			if h := &f.held[i]; h.conflicts(l) && !seen[h.Owner] {
				seen[h.Owner] = true
				next = append(next, h.Owner)
			}
		}
	}
	addBlockers(f, l)
	for i := 0; i < len(next) && i < maxDeadlockSearch; i++ {
		if next[i] == l.Owner {
			return true
		}
		from := waitPrefix(next[i])
		to := append(slices.Clone(from), 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff)
		tx.Before().Scan(from, to, func(k, _ []byte) bool {
			locks := loadLocks(tx.Before(), waitIno(k))
			for j := range locks.waiting {
				if w := &locks.waiting[j]; w.detect && w.Owner == next[i] {
					addBlockers(&locks, &w.Lock)
				}
			}
			return true
		})
	}
	return false
}

func (o Unlock) apply(tx Tx) (errs.Kind, []byte) {
	f := loadLocks(tx.Before(), o.Ino)
	before := len(f.held)
	if f.clear(o.Owner, o.Flock, o.Start, o.End) {
		// Unlocking the middle of a range adds a lock. decodeLocks rejects a record with more than
		// maxHeld locks, and every replica would then panic. grant cannot refuse, so leave room for
		// the waiters too.
		if len(f.held) > before && f.worstCaseHeld() > maxHeld {
			return errs.NoLocks, nil
		}
		grant(tx, o.Ino, &f)
		saveLocks(tx, o.Ino, &f)
	}
	return errs.OK, nil
}

func (o TestLock) apply(tx Tx) (errs.Kind, []byte) {
	f := loadLocks(tx.Before(), o.Ino)
	return SetLock{}.result(f.firstConflict(&o.Lock), false)
}

func (o CancelLock) apply(tx Tx) (errs.Kind, []byte) {
	f := loadLocks(tx.Before(), o.Ino)
	i := f.waiterIndex(o.Owner, o.Ticket)
	if i >= 0 {
		endWait(tx, o.Ino, &f, i)
		saveLocks(tx, o.Ino, &f)
	}
	return errs.OK, Result{Granted: i < 0}.encode()
}

func (o ReleaseNode) apply(tx Tx) (errs.Kind, []byte) {
	gone := func(owner Owner) bool { return owner.Node == o.Node && owner.Incarnation <= o.Incarnation }
	from, to := table.Range(table.Lock)
	tx.Before().Scan(from, to, func(k, v []byte) bool {
		f, err := decodeLocks(v)
		if err != nil {
			panicf("T6: locks of inode %d: %v", table.KeyIno(k), err)
		}
		all := len(f.held) + len(f.waiting)
		f.held = slices.DeleteFunc(f.held, func(h Lock) bool { return gone(h.Owner) })
		for i := len(f.waiting) - 1; i >= 0; i-- {
			if gone(f.waiting[i].Owner) {
				endWait(tx, table.KeyIno(k), &f, i)
			}
		}
		if len(f.held)+len(f.waiting) != all {
			grant(tx, table.KeyIno(k), &f)
			saveLocks(tx, table.KeyIno(k), &f)
		}
		return true
	})
	return errs.OK, nil
}

// Footprint implements Op.
func (SetLock) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (Unlock) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (TestLock) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (CancelLock) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (ReleaseNode) Footprint() footprint.Set { return footprint.Set{} }
