package index

import (
	"bytes"
	"encoding/binary"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// stepsBeforeSeek is how many rows an iterator steps over before a seek is assumed to be cheaper.
const stepsBeforeSeek = 8

// merge implements Scan when the live table may have changed after the reader's timestamp. For each
// key it yields the live row if that is old enough, and otherwise the newest history row that is.
//
// The two iterators need not be of the same snapshot. A commit between their creation does not
// affect the result: the history rows that it adds are either too new, or copies of rows that the
// live iterator still provides.
func (v *reader) merge(live cursor, lo, from, to []byte, fn func(key, value []byte) bool) {
	history := v.newHistoryIter(from, to)
	defer history.it.close()
	history.first()
	live.SeekGE(lo)
	for live.Valid() || history.ok {
		order := history.compare(live)
		if order <= 0 && row(live.Value()).since() <= v.at {
			if !fn(live.Key()[prefixLen:], row(live.Value()).value()) {
				return
			}
		} else if order >= 0 {
			if value, ok := history.value(); ok && !fn(history.key, value) {
				return
			}
		}
		if order <= 0 {
			live.Next()
		}
		if order >= 0 {
			history.next()
		}
	}
}

// mergeLast implements Last when the live table may have changed after the reader's timestamp.
func (v *reader) mergeLast(live cursor, hi, from, to []byte) (key, value []byte, ok bool) {
	history := v.newHistoryIter(from, to)
	defer history.it.close()
	history.last()
	live.SeekLT(hi)
	for live.Valid() || history.ok {
		order := history.compare(live)
		if !history.ok || !live.Valid() {
			order = -order // the only valid iterator also comes first in reverse
		}
		if order >= 0 && row(live.Value()).since() <= v.at {
			return bytes.Clone(live.Key()[prefixLen:]), bytes.Clone(row(live.Value()).value()), true
		}
		if order <= 0 {
			if value, ok := history.seekValue(); ok {
				return history.key, bytes.Clone(value), true
			}
			history.prev()
		}
		if order >= 0 {
			live.Prev()
		}
	}
	return nil, nil, false
}

// historyIter iterates over the distinct keys of the history table or of a generation, and looks up
// their values as of a timestamp.
type historyIter struct {
	it     cursor
	at     hlc.Timestamp
	lo, hi []byte
	skip   int    // length of the prefix before the escaped key
	stem   []byte // start of every key, which the rows omit
	ok     bool   // the iterator is positioned at a key
	key    []byte // current key, unescaped
	group  []byte // prefix of exactly the current key's rows
	seek   []byte // scratch
}

func (v *reader) newHistoryIter(from, to []byte) *historyIter {
	lo, hi := historyRange(v.sub.id, from, to)
	return &historyIter{it: v.x.iter(lo, hi), at: v.at, lo: lo, hi: hi, skip: prefixLen}
}

// HistoryKeys calls fn for the keys in [from, to) that were changed or deleted, in ascending order,
// until fn returns false. key is valid only during the call.
func (x *Index) HistoryKeys(sub ids.Subgroup, from, to []byte, fn func(key []byte) bool) {
	v := reader{x: x, sub: x.subgroup(sub)}
	history := v.newHistoryIter(from, to)
	defer history.it.close()
	for history.first(); history.ok && fn(history.key); {
		history.next()
	}
}

func (p *historyIter) first() { p.loadKey(p.it.SeekGE(p.lo)) }
func (p *historyIter) last()  { p.loadKey(p.it.SeekLT(p.hi)) }

// prev moves to the previous key.
func (p *historyIter) prev() { p.loadKey(p.it.SeekLT(p.group)) }

// next moves to the next key.
func (p *historyIter) next() {
	for range stepsBeforeSeek {
		if !p.it.Valid() || !p.inGroup() {
			p.loadKey(p.it.Valid())
			return
		}
		p.it.Next()
	}
	p.seek = append(p.seek[:0], p.group...)
	p.seek[len(p.seek)-1]++
	p.loadKey(p.it.SeekGE(p.seek))
}

// loadKey sets the current key from the underlying iterator, if ok.
func (p *historyIter) loadKey(ok bool) {
	p.ok = ok
	if ok {
		r := p.it.Key()
		p.group = append(p.group[:0], r[:len(r)-8]...)
		p.key = appendUnescaped(append(p.key[:0], p.stem...), p.group[p.skip:len(p.group)-2])
	}
}

func (p *historyIter) inGroup() bool { return bytes.HasPrefix(p.it.Key(), p.group) }

// seekValue returns the value of the current key as of p.at. It is valid until the iterator moves.
func (p *historyIter) seekValue() (value []byte, ok bool) {
	p.it.SeekGE(p.seekKey())
	if !p.it.Valid() || !p.inGroup() {
		return nil, false
	}
	return visible(p.it.Value())
}

// seekKey returns the history key for the current key and p.at.
func (p *historyIter) seekKey() []byte {
	p.seek = binary.BigEndian.AppendUint64(append(p.seek[:0], p.group...), descending(p.at))
	return p.seek
}

// value is a faster seekValue for an iterator at the key's first row. It leaves the iterator on a
// row of the key or just after the last one.
func (p *historyIter) value() (value []byte, ok bool) {
	want := p.seekKey()
	for i := 0; p.it.Valid() && bytes.Compare(p.it.Key(), want) < 0; i++ {
		if i == stepsBeforeSeek {
			return p.seekValue()
		}
		p.it.Next()
	}
	if !p.it.Valid() || !p.inGroup() {
		return nil, false
	}
	return visible(p.it.Value())
}

// compare compares live's key with the current history key. An exhausted iterator sorts last.
func (p *historyIter) compare(live cursor) int {
	switch {
	case !p.ok:
		return -1
	case !live.Valid():
		return 1
	}
	return bytes.Compare(live.Key()[prefixLen:], p.key)
}
