package index

import (
	"bytes"
	"encoding/binary"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Listed is the first byte of the keys that form families: those that share this byte and the next
// eight, such as the entries of one directory. The cost of a Scan within a family depends on the
// keys that exist at the reader's timestamp, and not on those that came before or after (X11). Such
// keys must be versioned and at least nine bytes long.
const Listed = 'd'

// familyLen is the length of the prefix that the keys of a family share.
const familyLen = 9

// Family returns the prefix that key shares with its family, or nil if it has none.
//
// No row has the prefix itself as its key. An operation deletes that key to tell caches that the family is empty.
func Family(key []byte) []byte {
	if len(key) < familyLen || key[0] != Listed {
		return nil
	}
	return key[:familyLen:familyLen]
}

// FamilyEnd returns the upper bound of the keys in the family with a prefix.
func FamilyEnd(prefix []byte) []byte {
	f, _ := familyOf(0, prefix)
	_, end := f.keys()
	return end
}

// generationLen is the length of a head's key, which is also the prefix of its generation's rows.
const generationLen = prefixLen + familyLen + 8

// A family is the prefix in the store of all generations of a set of keys.
type family [prefixLen + familyLen]byte

// familyOf returns the family of key, if it has one.
func familyOf(sub ids.Subgroup, key []byte) (f family, ok bool) {
	if Family(key) == nil {
		return f, false
	}
	copy(f[len(prefix(f[:0], tableGeneration, sub)):], key)
	return f, true
}

func (f family) sub() ids.Subgroup { return ids.Subgroup(binary.BigEndian.Uint16(f[1:])) }

// keys returns the bounds of the family's keys. to is the prefix of the next family.
func (f family) keys() (from, to []byte) {
	to = make([]byte, familyLen)
	copy(to, prefixEnd(f[prefixLen:]))
	return f[prefixLen:], to
}

// head returns the key of the head of the generation that was begun at a timestamp.
func (f family) head(begun hlc.Timestamp) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, generationLen), f[:]...), descending(begun))
}

// prefixEnd returns the least key that is greater than all keys with prefix p. p must have a byte
// other than ff.
func prefixEnd(p []byte) []byte {
	for p[len(p)-1] == 0xff {
		p = p[:len(p)-1]
	}
	end := bytes.Clone(p)
	end[len(end)-1]++
	return end
}

// A generation is a copy of all versions that the keys of a family had during [from, until). The
// fields other than head are stored in its head row, without which its other rows are garbage.
type generation struct {
	head    []byte        // key of the head row
	from    hlc.Timestamp // hlc.Latest while the generation is being built
	until   hlc.Timestamp // hlc.Latest until the next generation is complete
	rows    int64         // versions written
	live    int64         // keys that exist
	fewest  int64         // the least value of live since from
	pending []byte        // while it is being built: the first key that it does not cover yet
}

func (g *generation) encode() []byte {
	b := make([]byte, 0, 5*8+len(g.pending))
	for _, n := range [...]int64{int64(g.from), int64(g.until), g.rows, g.live, g.fewest} {
		b = binary.BigEndian.AppendUint64(b, uint64(n))
	}
	return append(b, g.pending...)
}

// decodeGeneration decodes a head row. It returns nil for any other row of the table.
func decodeGeneration(key, value []byte) *generation {
	if len(key) != generationLen || len(value) < 5*8 {
		return nil
	}
	field := func(i int) int64 { return int64(binary.BigEndian.Uint64(value[8*i:])) }
	return &generation{
		head: bytes.Clone(key), from: hlc.Timestamp(field(0)), until: hlc.Timestamp(field(1)),
		rows: field(2), live: field(3), fewest: field(4), pending: bytes.Clone(value[5*8:]),
	}
}

func (g *generation) complete() bool { return g.from != hlc.Latest }

// covers reports whether a reader at a timestamp may use g, which may be nil.
func (g *generation) covers(at hlc.Timestamp) bool {
	return g != nil && g.complete() && g.from <= at && (at < g.until || g.until == hlc.Latest)
}

// seekKey returns the position of key, or of the keys after it, among the rows under head.
func seekKey(head, key []byte) []byte {
	k := append(make([]byte, 0, len(head)+len(key)+historyEnd), head...)
	return appendEscaped(k, key[familyLen:])
}

// eachGeneration calls fn for the generations from the cursor on, newest first, until fn returns
// false. It skips those without a head.
func (c cursor) eachGeneration(fn func(g *generation) bool) {
	for c.Valid() {
		if g := decodeGeneration(c.Key(), c.Value()); g != nil && !fn(g) {
			return
		}
		c.SeekGE(prefixEnd(c.Key()[:generationLen]))
	}
}

// findGeneration returns the head key of the only generation of f that may cover a timestamp, or
// nil.
func (x *Index) findGeneration(f family, at hlc.Timestamp) (head []byte) {
	it := x.iter(f[:], prefixEnd(f[:]))
	defer it.close()
	it.SeekGE(f.head(at))
	it.eachGeneration(func(g *generation) bool {
		if g.complete() && g.from <= at {
			head = g.head
		}
		return head == nil
	})
	if head == nil && it.SeekLT(f.head(at)) { // the first generation also covers the time before it
		head = bytes.Clone(it.Key()[:generationLen])
	}
	return head
}

// openGeneration returns an iterator at the first of the keys [from, to) in the generation under
// head, or nil if that does not cover the timestamp. to may be the end of the family.
func (x *Index) openGeneration(head, from, to []byte, at hlc.Timestamp) *historyIter {
	lo := seekKey(head, from)
	hi := prefixEnd(head)
	if bytes.HasPrefix(to, from[:familyLen]) {
		hi = seekKey(head, to)
	}
	// The head and the rows come from one snapshot, so a sweep cannot take rows unnoticed.
	it := x.iter(head, hi)
	if !it.SeekGE(head) || !decodeGeneration(it.Key(), it.Value()).covers(at) {
		it.close()
		return nil
	}
	if len(lo) == len(head) {
		lo = append(lo, 0) // after the head, and before all other rows
	}
	p := &historyIter{it: it, at: at, lo: lo, hi: hi, skip: generationLen, stem: from[:familyLen]}
	p.first()
	return p
}

// scanGeneration implements Scan if [from, to) is within a family that has a generation for the
// reader's timestamp. It reports whether that is so.
func (v *reader) scanGeneration(from, to []byte, fn func(key, value []byte) bool) bool {
	f, ok := familyOf(v.sub.id, from)
	if !ok || bytes.Compare(from, to) >= 0 {
		return false
	}
	if _, end := f.keys(); to[0] != Listed || bytes.Compare(to, end) > 0 {
		return false
	}
	head := v.x.findGeneration(f, v.at)
	if head == nil {
		return false
	}
	p := v.x.openGeneration(head, from, to, v.at)
	if p == nil {
		return false
	}
	defer p.it.close()
	for ; p.ok; p.next() {
		if value, ok := p.value(); ok && !fn(p.key, value) {
			break
		}
	}
	return true
}
