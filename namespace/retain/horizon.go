package retain

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// A Horizon limits the history of one inode: its attributes, extended attributes, contents and
// directory entries. The zero value limits nothing.
type Horizon struct {
	// Before is the oldest timestamp at which the inode can be read, snapshots aside.
	Before hlc.Timestamp `cbor:"1,keyasint,omitempty"`
	// Stable is at most Before. A directory had the same parent, owner, permissions and extended
	// attributes from Stable to Before, so paths still lead through the directory at those
	// timestamps.
	//
	// Suppose that temporary files come and go in /a, and a budget discards the history of /a
	// itself. Without Stable, the intact history of /a/b/f would become unreachable too.
	Stable hlc.Timestamp `cbor:"2,keyasint,omitempty"`
}

// Erased is the horizon of a deleted inode that has no history left outside of snapshots.
var Erased = Horizon{Before: hlc.Latest - 1, Stable: hlc.Latest - 1}

// InodeHorizon is the horizon of an inode.
type InodeHorizon struct {
	Ino     ids.Ino `cbor:"1,keyasint,omitempty"`
	Horizon `cbor:"2,keyasint,omitzero"`
}

// MaxTrim is the maximum number of inodes in a Trim.
const MaxTrim = 1024

// Trim advances the horizons of inodes. Result: none. Errors: Invalid.
//
// The leader plans a Trim from an earlier state, so the plan may be out of date. Trim skips these
// horizons:
//
//   - A horizon that would move back. Readers could then use rows that are already deleted.
//   - Erased for an inode that is not Deleted. All future versions of the inode would be
//     unreadable in history.
//   - A horizon whose timestamp has expired meanwhile. Paths use a directory's version at the
//     horizon, and that version may be gone.
type Trim struct {
	Producer Producer `cbor:"1,keyasint,omitzero"`
	// Estimate of the history discarded, for ProducerState.Thinned.
	Bytes  uint64         `cbor:"2,keyasint,omitempty"`
	Cutoff hlc.Timestamp  `cbor:"3,keyasint,omitempty"` // no horizon is later, and Erased inodes were deleted by then
	Inodes []InodeHorizon `cbor:"4,keyasint,omitempty"` // in strictly ascending order
}

// Encode implements Op.
func (o Trim) Encode() []byte { return opcode.Encode(opcode.Trim, o) }

func (o Trim) inRange() bool {
	isNegative := func(h InodeHorizon) bool { return h.Before < 0 || h.Stable < 0 }
	return o.Cutoff >= 0 && len(o.Inodes) <= MaxTrim && !slices.ContainsFunc(o.Inodes, isNegative)
}

func (h InodeHorizon) append(b []byte) []byte {
	return codec.AppendUvarints(b, uint64(h.Ino), uint64(h.Before), uint64(h.Stable))
}

func (d *decoder) inodeHorizon() InodeHorizon {
	return InodeHorizon{d.ino(), Horizon{Before: d.timestamp(), Stable: d.timestamp()}}
}

func (o Trim) valid(tx Tx) bool {
	previous := ids.Ino(0)
	last := tx.Tree().LastInode()
	for _, h := range o.Inodes {
		if h.Ino <= previous || h.Ino > last || h.Stable > h.Before || h.Before > o.Cutoff && h.Horizon != Erased {
			return false
		}
		previous = h.Ino
	}
	return o.Cutoff <= tx.Now()
}

func (o Trim) apply(tx Tx) (errs.Kind, []byte) {
	s := GetProducer(tx.Before(), o.Producer)
	s.Thinned += o.Bytes
	s.ThinnedAt = tx.Now()
	tx.Put(o.Producer.key(), s.encode())
	return o.advance(tx), nil
}

// advance moves the horizons.
func (o Trim) advance(tx Tx) errs.Kind {
	if !o.valid(tx) {
		return errs.Invalid
	}
	_, retained := Retained(tx.Before())
	var run span
	for _, h := range o.Inodes {
		switch {
		case h.Before <= HorizonOf(tx.Before(), h.Ino).Before || !retained.Has(h.Before):
		case h.Horizon != Erased:
			putSpan(tx, span{h.Ino, h.Ino, h.Horizon})
		case tx.Tree().Deleted(h.Ino):
			run = erase(tx, h.Ino, run)
		}
	}
	b := GetBudget(tx.Before())
	b.Trims++
	b.Cutoff = max(b.Cutoff, o.Cutoff)
	tx.Put(budgetKey, b.encode())
	return errs.OK
}

// A span is a horizon record. It covers one inode, or consecutive Erased inodes, so that creating
// and deleting files in a loop does not leave a record for each file.
type span struct {
	first, last ids.Ino
	Horizon
}

func putSpan(tx Tx, s span) {
	tx.Put(table.InoKey(table.Horizon, s.first, 0), InodeHorizon{s.last, s.Horizon}.append(nil))
}

// erase marks an inode Erased, merges it with its Erased neighbours and returns the resulting span.
// run is the result of the previous call, which tx.Before() does not show yet.
func erase(tx Tx, ino ids.Ino, run span) span {
	if run.last != ino-1 {
		run = spanOf(tx.Before(), ino-1)
	}
	if run.Horizon == Erased {
		tx.Delete(table.InoKey(table.Horizon, ino, 0))
		run.last = ino
	} else {
		run = span{ino, ino, Erased}
	}
	if next := spanOf(tx.Before(), ino+1); next.Horizon == Erased {
		tx.Delete(table.InoKey(table.Horizon, next.first, 0))
		run.last = next.last
	}
	putSpan(tx, run)
	return run
}

// spanOf returns the span that covers an inode, or the zero span.
func spanOf(r index.Reader, ino ids.Ino) span {
	if _, ok := r.Get(budgetKey); !ok {
		return span{} // nothing was ever trimmed; a client caches this Get, and so saves the call of Last
	}
	k, v, ok := r.Last([]byte{table.Horizon}, table.InoKey(table.Horizon, ino+1, 0))
	if !ok {
		return span{}
	}
	if s := mustSpan(k, v); s.last >= ino {
		return s
	}
	return span{}
}

func mustSpan(k, v []byte) span {
	d := decoder{codec.NewDecoder(v)}
	last := d.inodeHorizon()
	if !d.Done() {
		panicf("T6: malformed horizon record %x", v)
	}
	return span{table.KeyIno(k), last.Ino, last.Horizon}
}

// Trimmed calls fn for each inode that has a horizon other than Erased.
func Trimmed(r index.Reader, fn func(ids.Ino)) {
	from, to := table.Range(table.Horizon)
	r.Scan(from, to, func(k, v []byte) bool {
		if s := mustSpan(k, v); s.Horizon != Erased {
			fn(s.first)
		}
		return true
	})
}

// HorizonOf returns the horizon of an inode, for callers that plan the next horizon. Readers ask Rules.
func HorizonOf(r index.Reader, ino ids.Ino) Horizon { return spanOf(r, ino).Horizon }

// HorizonRows calls fn for the records of scopes, purged files and horizons with keys above after,
// until fn returns false. A group without the namespace copies these rows, page by page, for its
// garbage collection.
//
// The number of Purges precedes the purged files. So a copy has the files of all purges that it
// counts, even if its later pages come from a newer state.
func HorizonRows(r index.Reader, after []byte, fn func(key, value []byte) bool) {
	from := []byte{table.Scope}
	to := []byte{table.Horizon + 1}
	if len(after) > 0 {
		from = append(slices.Clip(after), 0)
	}
	r.Scan(from, to, fn)
}

// RetentionRows calls fn for the records that, with HorizonRows, determine which history is kept.
// At least one of these records changes whenever a horizon advances or a scope becomes complete.
// While these records and the number of Purges are unchanged, a group need not copy the many
// HorizonRows again.
func RetentionRows(r index.Reader, fn func(key, value []byte)) {
	for _, id := range []byte{table.Budget, table.Retention, table.Hold} {
		from, to := table.Range(id)
		r.Scan(from, to, func(key, value []byte) bool {
			fn(key, value)
			return true
		})
	}
	expiredPinRows(r, fn)
}

// RetainedFor narrows the cluster's retained timestamps to those at which an inode's Metadata is Readable.
func (r Rules) RetainedFor(retained retention.Retained, ino ids.Ino) retention.Retained {
	return retainedFrom(r.names, retained, ino, HorizonOf(r.names, ino).Before)
}

// RetainedForEntry is like RetainedFor, for an inode reached through an entry of dir that was
// removed at until. The horizon of dir limits the result too. An entry that lasted beyond that
// horizon can be found from Horizon.Stable on; see HistoricalReader.
func (r Rules) RetainedForEntry(retained retention.Retained, dir, ino ids.Ino, until hlc.Timestamp) retention.Retained {
	h := HorizonOf(r.names, dir)
	reachable := h.Before
	if until > h.Before {
		reachable = h.Stable
	}
	return retainedFrom(r.names, retained, ino, max(reachable, HorizonOf(r.names, ino).Before))
}

// retainedFrom drops the timestamps before a horizon, except for the snapshots that show ino.
func retainedFrom(r index.Reader, retained retention.Retained, ino ids.Ino, before hlc.Timestamp) retention.Retained {
	if before == 0 {
		return retained
	}
	var points []hlc.Timestamp
	for _, h := range Holds(r) {
		if h.At < before && retained.Has(h.At) && RulesOf(r).InSnapshot(h, ino) {
			points = append(points, h.At)
		}
	}
	first, _ := slices.BinarySearch(retained.Points, before)
	return retention.Retained{From: max(retained.From, before), Points: append(points, retained.Points[first:]...)}
}
