package locks

import (
	"cmp"
	"encoding/binary"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

// MaxEnd is the End of a lock that extends to the largest file offset.
const MaxEnd = 1<<63 - 1

// MaxLocks is the number of locks and waiters on a file at which SetLock fails with NoLocks.
const MaxLocks = 4096

// Mounts also lock numbers that no inode has.
const (
	// ExecLock is added to an inode number to lock the executions of that file. A mount holds a
	// shared lock on the sum while it runs the file, so other mounts can tell that the program is
	// running. The separate number keeps that lock from conflicting with the locks of applications.
	ExecLock ids.Ino = 1 << 62
	// HistoricalLock is set in the numbers of historical files, which are past versions that a
	// program has opened. Those numbers are hashes.
	HistoricalLock ids.Ino = 1 << 63
)

// ConfinedLock maps the number of a historical file into a range that only the mounts of the
// directory root use. A gateway cannot tell to which file a hash belongs. Without the ranges, a
// client that is confined to root could lock historical files anywhere, and block their users.
//
// ConfinedLock is idempotent, so the gateway checks a number by mapping it again.
func ConfinedLock(root, number ids.Ino) ids.Ino { return HistoricalLock | root<<32 | number&(1<<32-1) }

// Owner identifies a lock holder across the cluster. ID is the kernel's lock owner within one
// incarnation of a node: a process for fcntl(2) locks, an open file for flock(2) and OFD locks.
type Owner struct {
	Node        ids.NodeID `cbor:"1,keyasint,omitempty"`
	Incarnation uint32     `cbor:"2,keyasint,omitempty"`
	ID          uint64     `cbor:"3,keyasint,omitempty"`
}

func (a Owner) compare(b Owner) int {
	return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Incarnation, b.Incarnation), cmp.Compare(a.ID, b.ID))
}

// Lock is a held or requested lock on a byte range of a file.
type Lock struct {
	Owner      Owner
	Flock      bool   // a flock(2) lock: covers the whole file and ignores fcntl locks
	Exclusive  bool   // a write lock rather than a shared lock
	Start, End uint64 // byte range, inclusive
	PID        uint32 // requesting process, as reported by F_GETLK
}

// conflicts reports whether a and b cannot both be held.
func (a *Lock) conflicts(b *Lock) bool {
	return a.Flock == b.Flock && a.Owner != b.Owner && (a.Exclusive || b.Exclusive) && a.overlaps(b.Start, b.End)
}

func (a *Lock) overlaps(start, end uint64) bool { return a.Start <= end && start <= a.End }

// A waiter is a blocked lock request.
type waiter struct {
	Lock
	ticket uint64
	detect bool // the request takes part in deadlock detection
}

// fileLocks is the lock record of one file.
type fileLocks struct {
	held    []Lock   // sorted by Start, then owner
	waiting []waiter // in arrival order
}

func lockKey(ino ids.Ino) []byte { return table.InoKey(table.Lock, ino, 0) }

// waitKey returns the key that records that an owner is waiting for a lock on a file. With these
// records, wouldDeadlock finds what an owner waits for without scanning the locks of all files.
func waitKey(o Owner, ino ids.Ino) []byte {
	return binary.BigEndian.AppendUint64(waitPrefix(o), uint64(ino))
}

func waitPrefix(o Owner) []byte {
	k := append(make([]byte, 0, 25), table.Wait)
	k = binary.BigEndian.AppendUint32(k, uint32(o.Node))
	k = binary.BigEndian.AppendUint32(k, o.Incarnation)
	return binary.BigEndian.AppendUint64(k, o.ID)
}

// waitIno returns the inode number in a waitKey.
func waitIno(key []byte) ids.Ino { return ids.Ino(binary.BigEndian.Uint64(key[17:])) }

// firstConflict returns the held lock with the lowest Start that conflicts with l, or nil.
func (f *fileLocks) firstConflict(l *Lock) *Lock {
	for i := range f.held {
		if f.held[i].conflicts(l) {
			return &f.held[i]
		}
	}
	return nil
}

// clear removes a range from an owner's flock or fcntl locks, and reports whether any changed.
func (f *fileLocks) clear(o Owner, flock bool, start, end uint64) (changed bool) {
	var rest []Lock
	f.held = slices.DeleteFunc(f.held, func(h Lock) bool {
		if h.Owner != o || h.Flock != flock || !h.overlaps(start, end) {
			return false
		}
		changed = true
		if left := h; h.Start < start {
			left.End = start - 1
			rest = append(rest, left)
		}
		if right := h; h.End > end {
			right.Start = end + 1
			rest = append(rest, right)
		}
		return true
	})
	for _, h := range rest {
		f.insert(h)
	}
	return changed
}

// set adds l, which must not conflict with a held lock. It replaces the owner's locks in the range
// and merges l with the owner's adjacent locks of the same mode.
func (f *fileLocks) set(l Lock) {
	f.clear(l.Owner, l.Flock, l.Start, l.End)
	f.held = slices.DeleteFunc(f.held, func(h Lock) bool {
		if h.Owner != l.Owner || h.Flock != l.Flock || h.Exclusive != l.Exclusive {
			return false
		}
		switch {
		case l.Start > 0 && h.End == l.Start-1:
			l.Start = h.Start
		case h.Start > 0 && h.Start-1 == l.End:
			l.End = h.End
		default:
			return false
		}
		return true
	})
	f.insert(l)
}

func (f *fileLocks) insert(l Lock) {
	at, _ := slices.BinarySearchFunc(f.held, l, func(a, b Lock) int {
		return cmp.Or(cmp.Compare(a.Start, b.Start), a.Owner.compare(b.Owner), cmp.Compare(b2i(a.Flock), b2i(b.Flock)))
	})
	f.held = slices.Insert(f.held, at, l)
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

const (
	lockExclusive = 1 << iota
	lockFlock
	lockDetect
	lockFlags = 1<<iota - 1
)

func (a *Lock) append(b []byte, detect bool) []byte {
	flags := byte(b2i(a.Exclusive)*lockExclusive | b2i(a.Flock)*lockFlock | b2i(detect)*lockDetect)
	b = codec.AppendUvarints(append(b, flags), uint64(a.Owner.Node), uint64(a.Owner.Incarnation), a.Owner.ID)
	return codec.AppendUvarints(b, a.Start, a.End-a.Start, uint64(a.PID))
}

// lock decodes and validates a lock.
func (d *decoder) lock() (l Lock, detect bool) {
	flags := d.Byte()
	l = Lock{Exclusive: flags&lockExclusive != 0, Flock: flags&lockFlock != 0, Owner: d.owner(), Start: d.Uvarint()}
	length := d.Uvarint()
	l.End = l.Start + length
	l.PID = d.Uint32()
	d.Require(flags&^lockFlags == 0 && l.Start <= MaxEnd && length <= MaxEnd-l.Start)
	d.Require(!l.Flock || l.Start == 0 && l.End == MaxEnd)
	return l, flags&lockDetect != 0
}

func (d *decoder) owner() Owner {
	return Owner{Node: d.node(), Incarnation: d.Uint32(), ID: d.Uvarint()}
}

func (f *fileLocks) encode() []byte {
	b := binary.AppendUvarint(make([]byte, 0, 16+24*(len(f.held)+len(f.waiting))), uint64(len(f.held)))
	for i := range f.held {
		b = f.held[i].append(b, false)
	}
	b = binary.AppendUvarint(b, uint64(len(f.waiting)))
	for i := range f.waiting {
		b = binary.AppendUvarint(f.waiting[i].append(b, f.waiting[i].detect), f.waiting[i].ticket)
	}
	return b
}

// maxHeld bounds the locks in a record. It exceeds MaxLocks because unlocking the middle of a range
// splits a lock in two.
const maxHeld = 4 * MaxLocks

// worstCaseHeld returns how many locks can be held once all waiters are granted. Each grant may add
// two, by landing in the middle of the owner's lock of the other mode.
func (f *fileLocks) worstCaseHeld() int { return len(f.held) + 2*len(f.waiting) }

func decodeLocks(b []byte) (f fileLocks, err error) {
	d := decoder{codec.NewDecoder(b)}
	f.held = codec.List(d.Count(maxHeld), func() Lock {
		l, _ := d.lock()
		return l
	})
	f.waiting = codec.List(d.Count(maxHeld), func() (w waiter) {
		w.Lock, w.detect = d.lock()
		w.ticket = d.Uvarint()
		return w
	})
	if !d.Done() {
		return fileLocks{}, errs.New(errs.Corrupt, "malformed lock record of %d bytes", len(b))
	}
	return f, nil
}

// loadLocks reads the locks of a file.
func loadLocks(r index.Reader, ino ids.Ino) fileLocks {
	v, ok := r.Get(lockKey(ino))
	if !ok {
		return fileLocks{}
	}
	f, err := decodeLocks(v)
	if err != nil {
		panicf("T6: locks of inode %d: %v", ino, err)
	}
	return f
}

// Held returns the locks that are held on a file, ordered by their first byte.
func Held(r index.Reader, ino ids.Ino) []Lock { return loadLocks(r, ino).held }

// Queued returns the requests that wait for a lock on a file, in the order of their arrival.
func Queued(r index.Reader, ino ids.Ino) (requests []SetLock) {
	for _, w := range loadLocks(r, ino).waiting {
		requests = append(requests, SetLock{Ino: ino, Lock: w.Lock, Wait: true, Ticket: w.ticket, Detect: w.detect})
	}
	return requests
}

// LockedFiles returns the number of files on which a node holds or awaits a lock.
func LockedFiles(r index.Reader, node ids.NodeID) (count int) {
	from, to := table.Range(table.Lock)
	r.Scan(from, to, func(_, v []byte) bool {
		f, _ := decodeLocks(v)
		count += b2i(slices.ContainsFunc(f.held, func(l Lock) bool { return l.Owner.Node == node }) ||
			slices.ContainsFunc(f.waiting, func(w waiter) bool { return w.Owner.Node == node }))
		return true
	})
	return count
}

// IsWaiting reports whether an owner's request with the given ticket is queued. It may return a
// false negative if the file's locks have changed since r's timestamp.
func IsWaiting(r index.Reader, ino ids.Ino, o Owner, ticket uint64) bool {
	f := loadLocks(r, ino)
	return f.waiterIndex(o, ticket) >= 0
}

// waiterIndex returns the position of a request in f.waiting, or -1.
func (f *fileLocks) waiterIndex(o Owner, ticket uint64) int {
	return slices.IndexFunc(f.waiting, func(w waiter) bool { return w.Owner == o && w.ticket == ticket })
}
