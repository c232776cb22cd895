package namespace

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
)

// A Horizon limits the history of one inode: its attributes, extended attributes, contents and
// directory entries. The zero value limits nothing.
type Horizon struct {
	// Before is the oldest timestamp at which the inode can be read, snapshots aside.
	Before hlc.Timestamp
	// Stable is at most Before. A directory had the same parent, owner, permissions and extended
	// attributes from Stable to Before, so paths still lead through it at those timestamps.
	Stable hlc.Timestamp
}

// Erased is the horizon of a deleted inode that has no history left outside of snapshots.
var Erased = Horizon{Before: hlc.Latest - 1, Stable: hlc.Latest - 1}

// InodeHorizon is the horizon of an inode.
type InodeHorizon struct {
	Ino ids.Ino
	Horizon
}

// MaxTrim is the maximum number of inodes in a Trim.
const MaxTrim = 1024

// Trim advances the horizons of inodes. It skips a horizon that would move back, Erased for an
// inode that exists, and a horizon whose timestamp the retention policy has discarded in the
// meantime. Result: none. Errors: Invalid.
type Trim struct {
	Producer Producer
	Bytes    uint64         // estimate of the history discarded, for ProducerState.Thinned
	Cutoff   hlc.Timestamp  // no horizon is later, and Erased inodes were deleted by then
	Inodes   []InodeHorizon // in strictly ascending order
}

// Encode implements Op.
func (o Trim) Encode() []byte {
	b := o.Producer.append([]byte{byte(codeTrim)})
	b = codec.AppendUvarints(b, o.Bytes, uint64(o.Cutoff), uint64(len(o.Inodes)))
	for _, h := range o.Inodes {
		b = h.append(b)
	}
	return b
}

func (d *decoder) trim() Trim {
	return Trim{Producer: d.producer(), Bytes: d.Uvarint(), Cutoff: d.timestamp(),
		Inodes: codec.List(d.Count(MaxTrim), d.inodeHorizon)}
}

func (h InodeHorizon) append(b []byte) []byte {
	return codec.AppendUvarints(b, uint64(h.Ino), uint64(h.Before), uint64(h.Stable))
}

func (d *decoder) inodeHorizon() InodeHorizon {
	return InodeHorizon{d.ino(), Horizon{Before: d.timestamp(), Stable: d.timestamp()}}
}

func (o Trim) valid(c *change) bool {
	previous, next := ids.Ino(0), loadCounters(c.r).next
	for _, h := range o.Inodes {
		if h.Ino <= previous || h.Ino >= next || h.Stable > h.Before || h.Before > o.Cutoff && h.Horizon != Erased {
			return false
		}
		previous = h.Ino
	}
	return int64(o.Cutoff) <= c.now
}

func (o Trim) apply(c *change) (errs.Kind, []byte) {
	s := GetProducer(c.r, o.Producer)
	s.Thinned, s.ThinnedAt = s.Thinned+o.Bytes, hlc.Timestamp(c.now)
	c.put(o.Producer.key(), s.encode())
	return o.advance(c), nil
}

// advance moves the horizons.
func (o Trim) advance(c *change) errs.Kind {
	if !o.valid(c) {
		return errs.Invalid
	}
	_, retained := Retained(c.r)
	var run span
	for _, h := range o.Inodes {
		switch {
		case h.Before <= HorizonOf(c.r, h.Ino).Before || !retained.Has(h.Before):
		case h.Horizon != Erased:
			c.putSpan(span{h.Ino, h.Ino, h.Horizon})
		case Deleted(c.r, h.Ino):
			run = c.erase(h.Ino, run)
		}
	}
	b := GetBudget(c.r)
	b.Trims, b.Cutoff = b.Trims+1, max(b.Cutoff, o.Cutoff)
	c.put(budgetKey, b.encode())
	return errs.OK
}

// Deleted reports whether neither an inode nor its contents exist, or ever will.
func Deleted(r index.Reader, ino ids.Ino) bool {
	_, exists := r.Get(InodeKey(ino))
	_, orphan := r.Get(orphanKey(ino))
	return !exists && !orphan && !isReserved(r, ino)
}

// A span is a horizon record. It covers one inode, or consecutive Erased ones, so that creating and
// deleting files in a loop does not leave a record for each.
type span struct {
	first, last ids.Ino
	Horizon
}

func (c *change) putSpan(s span) {
	c.put(inoKey(tableHorizon, s.first, 0), InodeHorizon{s.last, s.Horizon}.append(nil))
}

// erase marks an inode Erased, merges it with its Erased neighbours and returns the resulting span.
// run is the result of the previous call, which c.r does not show yet.
func (c *change) erase(ino ids.Ino, run span) span {
	if run.last != ino-1 {
		run = spanOf(c.r, ino-1)
	}
	if run.Horizon == Erased {
		c.delete(inoKey(tableHorizon, ino, 0))
		run.last = ino
	} else {
		run = span{ino, ino, Erased}
	}
	if next := spanOf(c.r, ino+1); next.Horizon == Erased {
		c.delete(inoKey(tableHorizon, next.first, 0))
		run.last = next.last
	}
	c.putSpan(run)
	return run
}

// spanOf returns the span that covers an inode, or the zero span.
func spanOf(r index.Reader, ino ids.Ino) span {
	if _, ok := r.Get(budgetKey); !ok {
		return span{} // nothing was ever thinned, and Get is cached
	}
	k, v, ok := r.Last([]byte{tableHorizon}, inoKey(tableHorizon, ino+1, 0))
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
	return span{keyIno(k), last.Ino, last.Horizon}
}

// Trimmed calls fn for each inode that has a horizon other than Erased.
func Trimmed(r index.Reader, fn func(ids.Ino)) {
	from, to := tableRange(tableHorizon)
	r.Scan(from, to, func(k, v []byte) bool {
		if s := mustSpan(k, v); s.Horizon != Erased {
			fn(s.first)
		}
		return true
	})
}

// HorizonOf returns the horizon of an inode.
func HorizonOf(r index.Reader, ino ids.Ino) Horizon { return spanOf(r, ino).Horizon }

// HorizonRows calls fn for the records of scopes, purged files and horizons with keys above after,
// until fn returns false. The number of Purges precedes the purged files.
func HorizonRows(r index.Reader, after []byte, fn func(key, value []byte) bool) {
	from, to := []byte{tableScope}, []byte{tableHorizon + 1}
	if len(after) > 0 {
		from = append(slices.Clip(after), 0)
	}
	r.Scan(from, to, fn)
}

// RetentionRows calls fn for the records that, with HorizonRows, determine which history is kept.
// One of them changes whenever a horizon does, or a scope becomes complete.
func RetentionRows(r index.Reader, fn func(key, value []byte)) {
	for _, table := range []byte{tableBudget, tableRetention, tableHold} {
		from, to := tableRange(table)
		r.Scan(from, to, func(key, value []byte) bool {
			fn(key, value)
			return true
		})
	}
	expiredPinRows(r, fn)
}

// RetainedFor narrows the cluster's retained timestamps to those at which an inode is Intact.
func RetainedFor(r index.Reader, retained retention.Retained, ino ids.Ino) retention.Retained {
	return retainedFrom(r, retained, ino, HorizonOf(r, ino).Before)
}

// RetainedForEntry is like RetainedFor, for an inode reached through an entry of dir that was
// removed at until.
func RetainedForEntry(r index.Reader, retained retention.Retained, dir, ino ids.Ino,
	until hlc.Timestamp) retention.Retained {
	h := HorizonOf(r, dir)
	reachable := h.Before
	if until > h.Before {
		reachable = h.Stable
	}
	return retainedFrom(r, retained, ino, max(reachable, HorizonOf(r, ino).Before))
}

// retainedFrom drops the timestamps before a horizon, except for the snapshots that show ino.
func retainedFrom(r index.Reader, retained retention.Retained, ino ids.Ino, before hlc.Timestamp) retention.Retained {
	if before == 0 {
		return retained
	}
	var points []hlc.Timestamp
	for _, h := range Holds(r) {
		if h.At < before && !h.Removed && retained.Has(h.At) && h.Visibility(r, ino) == Intact {
			points = append(points, h.At)
		}
	}
	first, _ := slices.BinarySearch(retained.Points, before)
	return retention.Retained{From: max(retained.From, before), Points: append(points, retained.Points[first:]...)}
}

// Visibility describes how much of an inode is readable at a timestamp, given its horizon and the scope
// of a snapshot.
type Visibility int

// The degrees of visibility.
const (
	Intact      Visibility = iota // fully readable
	Traversable                   // a directory's permissions, and the entries that are still known
	Invisible                     // not readable
)

// VisibilityAt returns an inode's visibility at a timestamp, according to the newest state r. A
// historical read is valid only if VisibilityAt still allows it afterwards (T12).
func VisibilityAt(r index.Reader, ino ids.Ino, at hlc.Timestamp) Visibility {
	v, _ := visibilityAt(r, ino, at)
	return v
}

// visibilityAt also returns the timestamp at which to read the inode's records.
func visibilityAt(r index.Reader, ino ids.Ino, at hlc.Timestamp) (Visibility, hlc.Timestamp) {
	trimmed := at < GetBudget(r).Cutoff
	if !trimmed && at >= windowStart(r) {
		return Intact, at
	}
	inSnapshot := Invisible // what a snapshot keeps, whatever the horizon
	kept := Intact          // what the policy or a pin keeps, within the horizon
	if hold, ok := HoldAt(r, at); ok {
		inScope := hold.Visibility(r, ino)
		if !hold.Removed {
			inSnapshot = inScope
		}
		if inSnapshot == Intact {
			return Intact, at
		}
		if !isRetained(r, at) { // the rows outside of the scope may be gone, even if the timestamp is pinned
			kept = inScope
		}
	}
	if !trimmed {
		return kept, at
	}
	switch h := HorizonOf(r, ino); {
	case at >= h.Before:
		return kept, at
	case inSnapshot == Invisible && at >= h.Stable && isRetained(r, at):
		return Traversable, h.Before
	}
	return inSnapshot, at
}

// HistoricalReader returns a reader of the namespace at a timestamp. Its Get respects horizons,
// whether or not this node has collected the garbage yet. It finds no record of an Invisible inode.
// For a Traversable directory it finds the inode as of the horizon, and the other records that were
// unchanged until then. Callers of Scan and Last must check that the inode is Intact, except that Scan
// respects horizons for links. A link is visible if its directory is Intact, or if it lasted until that
// directory's horizon. A directory that is only on the path to a snapshot shows just that entry and its link.
func HistoricalReader(x index.Source, at hlc.Timestamp) index.Reader {
	return &historicalReader{Reader: x.At(ids.Namespace, at), newest: x.At(ids.Namespace, hlc.Latest), x: x, at: at}
}

type historicalReader struct {
	index.Reader
	newest index.Reader
	x      index.Source
	at     hlc.Timestamp
}

// Timestamp returns the timestamp that the reader shows; see index.TimestampOf.
func (p *historicalReader) Timestamp() hlc.Timestamp { return p.at }

// Get implements index.Reader.
func (p *historicalReader) Get(key []byte) ([]byte, bool) {
	value, ok := p.Reader.Get(key)
	if IsLinkKey(key) {
		if !ok || !p.keepsLink(key) {
			return nil, false
		}
		return value, true
	}
	ino := Owner(key)
	for readAt := p.at; ino != 0; {
		v, at := visibilityAt(p.newest, ino, p.at)
		if v == Invisible || at == p.at && !p.shows(v, ino, key) {
			return nil, false
		}
		if at == readAt {
			break
		}
		readAt = at
		value, ok = p.x.At(ids.Namespace, at).Get(key)
		if ok && key[0] == tableDirent {
			if since, _ := p.x.Since(ids.Namespace, key, at); since > p.at {
				value, ok = nil, false
			}
		}
	}
	return value, ok
}

// Scan implements index.Reader.
func (p *historicalReader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	if len(from) == 0 || from[0] != tableLink {
		p.Reader.Scan(from, to, fn)
		return
	}
	p.Reader.Scan(from, to, func(key, value []byte) bool {
		return IsLinkKey(key) && !p.keepsLink(key) || fn(key, value)
	})
}

// shows reports whether a row can be read at p.at itself, given the visibility of its inode. If that is
// Traversable, the inode is a directory above the tree of a snapshot.
func (p *historicalReader) shows(v Visibility, ino ids.Ino, key []byte) bool {
	if v == Traversable {
		return leadsToTree(scopeRow{p.at, partPath, uint64(ino)}.get(p.newest), key)
	}
	return v == Intact
}

// keepsLink reports whether a link that was just read is safe from garbage collection.
func (p *historicalReader) keepsLink(key []byte) bool {
	dir := linkDir(key)
	if v, at := visibilityAt(p.newest, dir, p.at); at == p.at && p.shows(v, dir, key) {
		return true
	}
	for {
		h := HorizonOf(p.newest, dir)
		since, ok := p.x.Since(ids.Namespace, key, h.Before)
		if h == HorizonOf(p.newest, dir) { // otherwise the row at the old horizon may be gone
			return ok && since <= p.at && p.at < h.Before
		}
	}
}

// IsInodeKey reports whether a key was made by InodeKey.
func IsInodeKey(key []byte) bool { return key[0] == tableInode }

// IsDirentKey reports whether a key was made by DirentKey.
func IsDirentKey(key []byte) bool { return key[0] == tableDirent }

// NextHorizon returns the horizon that discards an inode's history before a retained timestamp,
// which must be later than its current horizon.
func NextHorizon(x *index.Index, ino ids.Ino, before hlc.Timestamp) Horizon {
	h := Horizon{Before: before, Stable: before}
	r := x.At(ids.Namespace, before)
	dir, err := Stat(r, ino)
	if err != nil || !dir.IsDir() {
		return h
	}
	old := HorizonOf(x.At(ids.Namespace, hlc.Latest), ino)
	x.History(ids.Namespace, InodeKey(ino), func(since hlc.Timestamp, value []byte, deleted bool) bool {
		if since > before || deleted {
			return true
		}
		n := mustInode(ino, value)
		if n.Mode != dir.Mode || n.UID != dir.UID || n.GID != dir.GID || n.Parent != dir.Parent ||
			n.XattrBytes != dir.XattrBytes {
			return false
		}
		h.Stable = since
		if since <= old.Before {
			h.Stable = old.Stable // older versions may have been garbage-collected
		}
		return since > old.Before
	})
	from, to := inoRange(tableXattr, ino)
	r.Scan(from, to, func(k, _ []byte) bool {
		since, _ := x.Since(ids.Namespace, k, before)
		h.Stable = max(h.Stable, min(since, before))
		return true
	})
	return h
}
