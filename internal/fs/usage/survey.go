package usage

import (
	"cmp"
	"context"
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"dfs/internal/fs/budget"
	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A Survey asks a replica for the contents of its data shards.
type Survey struct {
	Shards []ids.Subgroup // all those of one group, because they share a log
	Only   *Subtree       // nil for all files
	Bytes  bool           // measure Part.Shares, which reads the current extents too
	Before hlc.Timestamp  // versions that ended by then are old
	// Unlinked has the time at which files lost their last link, if their contents still exist. The data
	// shards learn that time only when no mount has the file open.
	Unlinked map[ids.Ino]hlc.Timestamp
}

// maxUnlinked keeps a Survey within the size of a request. Further files count as live for a while.
const maxUnlinked = 50_000

// NewSurvey returns a survey of bytes, without Shards. x is an index that holds the namespace.
func NewSurvey(x *index.Index, before hlc.Timestamp) Survey {
	s := Survey{Bytes: true, Before: before, Unlinked: map[ids.Ino]hlc.Timestamp{}}
	at := x.Newest(ids.Namespace)
	names := x.At(ids.Namespace, at)
	namespace.Orphans(names, 0, func(ino ids.Ino, o namespace.Orphan) bool {
		s.Unlinked[ino] = cmp.Or(o.Since, at)
		return len(s.Unlinked) < maxUnlinked
	})
	return s
}

// A Part is the result of a Survey. Nodes send it to each other.
type Part struct {
	Spans  map[ids.Ino]Span
	Shares []Share
}

// A Span tells when the versions of an inode ended.
type Span struct {
	Oldest hlc.Timestamp // of those that the policy retains; 0 if there is none
	Newest hlc.Timestamp // of all
}

func (s Span) union(t Span) Span {
	return Span{min(cmp.Or(s.Oldest, t.Oldest), cmp.Or(t.Oldest, s.Oldest)), max(s.Newest, t.Newest)}
}

// A Share is an amount of stored bytes that the same inodes hold for the same reasons.
type Share struct {
	Bytes    int64         `json:"b"`
	Saved    int64         `json:"z,omitempty"` // the part of Bytes that compression saves
	Holders  []holder      `json:"h"`           // by inode; if any is live, all are
	Snapshot hlc.Timestamp `json:"s,omitempty"` // of the one snapshot that shows the bytes, 0, or several
}

// several stands for more than one snapshot.
const several hlc.Timestamp = -1

// A holder is an inode number and, in the low two bits, a reason.
type holder uint64

// A reason is why an inode holds bytes.
type reason byte

const (
	live       reason = iota // they are its current contents
	recent                   // the policy retains a version that ended after Survey.Before
	old                      // the policy retains an earlier version
	inSnapshot               // only snapshots retain a version
)

func (h holder) ino() ids.Ino   { return ids.Ino(h >> 2) }
func (h holder) reason() reason { return reason(h & 3) }

// A claim is the hold of one version.
type claim struct {
	holder
	snapshot hlc.Timestamp // as in Share
}

func newClaim(ino ids.Ino, why reason, snapshot hlc.Timestamp) claim {
	return claim{holder(ino)<<2 | holder(why), snapshot}
}

// A Store has the data to which extents refer.
type Store interface {
	// CompressedLen returns how many bytes the data of a log record takes, if the record is
	// compressed.
	CompressedLen(lsn uint64) (bytes int64, ok bool)
}

// A meter classifies the versions in one index, and adds up their bytes.
type meter struct {
	Survey
	lifetimes *contents.Lifetimes
	filter    *retain.Filter
	policy    retention.Retained // without the snapshots

	spans  map[ids.Ino]Span
	shares map[string]*Share // by holders and snapshot
	key    []byte            // scratch
}

func newMeter(s Survey, x *index.Index, names index.Reader) *meter {
	m := &meter{
		Survey: s, lifetimes: contents.NewLifetimes(x), filter: retain.RulesOf(names).Filter(),
		spans: map[ids.Ino]Span{}, shares: map[string]*Share{},
	}
	_, m.policy = retain.Retained(names)
	points := retain.SnapshotTimes(names)
	m.policy.Points = slices.DeleteFunc(m.policy.Points, func(t hlc.Timestamp) bool {
		_, found := slices.BinarySearch(points, t)
		return found
	})
	return m
}

// rowOf is budget.RowOf.
func (m *meter) rowOf(sub ids.Subgroup, v index.Version) retain.Row {
	return budget.RowOf(m.lifetimes, sub, v)
}

// classify returns the claim of a row that has ended, or false if it only awaits garbage collection.
func (m *meter) classify(row retain.Row) (claim, bool) {
	ino := row.Ino
	var snapshot hlc.Timestamp
	for at := range m.filter.Snapshots(row) {
		if snapshot != 0 {
			snapshot = several
			break
		}
		snapshot = at
	}
	switch {
	case !m.filter.KeepsFor(m.policy, row):
		return newClaim(ino, inSnapshot, snapshot), snapshot != 0
	case row.Until <= m.Before:
		return newClaim(ino, old, snapshot), true
	}
	return newClaim(ino, recent, snapshot), true
}

// countRow is classify, and also counts the index row of the version.
func (m *meter) countRow(sub ids.Subgroup, v index.Version) (c claim, retained bool) {
	row := m.rowOf(sub, v)
	c, retained = m.classify(row)
	if row.Since < row.Until {
		span := Span{Newest: row.Until}
		if c.reason() != inSnapshot {
			span.Oldest = row.Until
		}
		m.spans[row.Ino] = m.spans[row.Ino].union(span)
	}
	if retained && m.Bytes {
		m.add(Share{Bytes: budget.RowCost(v), Holders: []holder{c.holder}, Snapshot: c.snapshot})
	}
	return c, retained
}

// add counts a share, whose holders must be sorted. It may keep them.
func (m *meter) add(more Share) {
	m.key = binary.AppendVarint(m.key[:0], int64(more.Snapshot))
	for _, h := range more.Holders {
		m.key = binary.AppendUvarint(m.key, uint64(h))
	}
	if s := m.shares[string(m.key)]; s != nil {
		s.Bytes += more.Bytes
		s.Saved += more.Saved
	} else {
		m.shares[string(m.key)] = new(more)
	}
}

func (m *meter) part() Part {
	p := Part{Spans: m.spans}
	for _, s := range m.shares {
		p.Shares = append(p.Shares, *s)
	}
	return p
}

// maxReferences bounds the memory of a survey, which takes more passes for more extents.
const maxReferences = 2 << 20

// Measure returns the part that s asks for. x is the index of the replica. names is a fixed state
// of the namespace, of which only retain.RetentionRows and retain.HorizonRows are used.
// Measure may run while operations are applied. It fails if ctx ends or the index fails.
func (s Survey) Measure(ctx context.Context, x *index.Index, names index.Reader, store Store) (Part, error) {
	return s.measure(ctx, x, names, store, maxReferences)
}

func (s Survey) measure(ctx context.Context, x *index.Index, names index.Reader, store Store, limit int) (Part, error) {
	m := newMeter(s, x, names)
	for _, sub := range s.Shards {
		for _, table := range contentsTables {
			s.Only.superseded(ctx, x, sub, table, func(v index.Version) { m.countRow(sub, v) })
		}
	}
	for w := (window{}); s.Bytes && w.end != math.MaxUint64 && ctx.Err() == nil; {
		w = window{first: w.end, end: math.MaxUint64, limit: limit}
		m.collect(ctx, x, &w)
		w.sort()
		for refs := w.refs; len(refs) > 0; {
			n := 1
			for n < len(refs) && refs[n].lsn == refs[0].lsn {
				n++
			}
			shares := divide(refs[:n])
			if stored, ok := store.CompressedLen(refs[0].lsn); ok {
				divideSaving(shares, stored)
			}
			for _, share := range shares {
				m.add(share)
			}
			refs = refs[n:]
		}
	}
	return m.part(), cmp.Or(ctx.Err(), x.Err())
}

// contentsTables has the tables of a data shard whose rows belong to files, each as the function that
// returns the first key of a file.
var contentsTables = []func(ids.Ino) []byte{
	contents.AttrKey, contents.FirstChunkKey, contents.FirstExtentKey, contents.UnlinkedKey,
	contents.FirstUnattachedKey,
}

// A reference is the claim of an extent on a range of a log record's data.
type reference struct {
	claim
	lsn      uint64
	from, to int32
}

// A window collects the references to the log records in [first, end). It lowers end to stay within
// limit references, unless they are all to one record.
type window struct {
	first, end uint64
	limit      int
	refs       []reference
}

func (w *window) sort() {
	slices.SortFunc(w.refs, func(a, b reference) int { return cmp.Compare(a.lsn, b.lsn) })
}

func (w *window) add(e contents.Extent, c claim) {
	if e.IsRemote() || e.LSN < w.first || e.LSN >= w.end {
		return
	}
	w.refs = append(w.refs, reference{c, e.LSN, int32(e.Off), int32(e.Off + e.Len)})
	if len(w.refs) > w.limit {
		w.sort()
		w.end = w.refs[len(w.refs)/2].lsn + 1
		w.refs = slices.DeleteFunc(w.refs, func(r reference) bool { return r.lsn >= w.end })
		w.limit = max(w.limit, len(w.refs)*3/2)
	}
}

// collect adds the current and the retained extents to w. For a subtree, it also adds those of the files from
// which its history was copied: a deleted copy takes no space while its source has the data.
func (m *meter) collect(ctx context.Context, x *index.Index, w *window) {
	outside := map[ids.Ino]bool{}
	for _, sub := range m.Shards {
		m.extents(ctx, x, sub, m.Only, func(e contents.Extent, c claim) {
			w.add(e, c)
			if c.reason() != live && !m.Only.has(e.Origin.File()) {
				outside[e.Origin.File()] = true
			}
		})
	}
	if len(outside) == 0 {
		return
	}
	sources := &Subtree{Inodes: slices.Sorted(maps.Keys(outside)), Shards: m.Only.Shards}
	for _, sub := range m.Shards {
		m.extents(ctx, x, sub, sources, w.add)
	}
}

// extents calls fn for the current and the retained extents that some files have in a shard.
func (m *meter) extents(
	ctx context.Context, x *index.Index, sub ids.Subgroup, files *Subtree, fn func(contents.Extent, claim),
) {
	for _, firstKey := range []func(ids.Ino) []byte{contents.FirstChunkKey, contents.FirstExtentKey} {
		files.skipScan(sub, firstKey, func(first, end ids.Ino, wanted func(ids.Ino) bool) {
			x.Live(sub, firstKey(first), firstKey(end), func(key, value []byte, since hlc.Timestamp) bool {
				if ctx.Err() != nil || !wanted(contents.Owner(key)) {
					return false
				}
				e, _ := contents.DecodeExtent(key, value) // a corrupt extent counts as empty
				fn(e, m.claimOfStored(sub, index.Version{Key: key, Value: value, Since: since, Until: hlc.Latest}))
				return true
			})
		})
		files.superseded(ctx, x, sub, firstKey, func(v index.Version) {
			e, _ := contents.DecodeExtent(v.Key, v.Value)
			if c, retained := m.classify(m.rowOf(sub, v)); retained {
				fn(e, c)
			}
		})
	}
}

// claimOfStored returns the claim of an extent whose row has not been deleted. The extent takes space even
// if no moment shows it, as when a program has a removed file open.
func (m *meter) claimOfStored(sub ids.Subgroup, v index.Version) claim {
	row := m.rowOf(sub, v)
	if unlinked, ok := m.Unlinked[row.Ino]; ok {
		row.Until = min(row.Until, unlinked)
	}
	if row.Until == hlc.Latest {
		return newClaim(row.Ino, live, 0)
	}
	row.Until = max(row.Until, row.Since+1)
	c, _ := m.classify(row)
	return c
}

// divide assigns each byte of one log record to the references that cover it.
func divide(refs []reference) (shares []Share) {
	type boundary struct {
		claim
		off, step int32
	}
	boundaries := make([]boundary, 0, 2*len(refs))
	for _, r := range refs {
		boundaries = append(boundaries, boundary{r.claim, r.from, 1}, boundary{r.claim, r.to, -1})
	}
	slices.SortFunc(boundaries, func(a, b boundary) int { return cmp.Compare(a.off, b.off) })
	covering := map[claim]int32{}
	at := int32(0)
	for _, b := range boundaries {
		if b.off > at && len(covering) > 0 {
			holders, snapshot := merge(slices.Collect(maps.Keys(covering)))
			shares = append(shares, Share{Bytes: int64(b.off - at), Holders: holders, Snapshot: snapshot})
		}
		at = b.off
		covering[b.claim] += b.step
		if covering[b.claim] == 0 {
			delete(covering, b.claim)
		}
	}
	return shares
}

// divideSaving sets Saved in the shares of one log record, whose data takes stored bytes. It
// compares stored with the shares and not with the record's length, because the log may have erased
// the rest.
func divideSaving(shares []Share, stored int64) {
	var held int64
	for _, s := range shares {
		held += s.Bytes
	}
	for i := range shares {
		shares[i].Saved = max(0, held-stored) * shares[i].Bytes / held
	}
}

// merge returns the fields of the Share for bytes that have several claims.
func merge(claims []claim) (holders []holder, snapshot hlc.Timestamp) {
	isLive := slices.ContainsFunc(claims, func(c claim) bool { return c.reason() == live })
	for _, c := range claims {
		if isLive && c.reason() != live {
			continue
		}
		holders = append(holders, c.holder)
		if snapshot == 0 {
			snapshot = c.snapshot
		} else if c.snapshot != 0 && c.snapshot != snapshot {
			snapshot = several
		}
	}
	slices.Sort(holders)
	return slices.Compact(holders), snapshot
}
