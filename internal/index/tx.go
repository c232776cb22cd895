package index

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"dfs/internal/index/btree"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Tx is an atomic transaction that may span subgroups and timestamps (X1). Live rows are buffered
// in an overlay until Commit, so a key that changes repeatedly is written to the live table once.
// History rows are final when they are created.
type Tx struct {
	x       *Index
	open    bool
	overlay btree.Tree[*pending] // uncommitted rows by live key
	changed int                  // counts overlay updates, so that Scan knows when to seek again
	out     []Change             // history and meta rows; Commit adds the rest
	subs    []touched
	listed  []listedChange // changes to the keys of families, in order
	dropped [][]byte       // rows of generations to delete
}

// pending is the uncommitted state of a live key.
type pending struct {
	row     row // nil if the key is deleted
	since   hlc.Timestamp
	inStore bool // the store has a live row for the key
}

type touched struct {
	st        *subgroup
	at        hlc.Timestamp
	rewritten bool // the Tx changes the subgroup's past
}

// Begin opens a transaction for use by the calling goroutine. It panics if one is already open.
func (x *Index) Begin() *Tx {
	if x.tx.open {
		panic("index: Begin while a transaction is open")
	}
	x.tx.open = true
	return &x.tx
}

// Writer returns a Writer whose changes to the subgroup have timestamp at. It panics if at precedes
// a timestamp already used for the subgroup, in this Tx or a committed one (X3).
func (t *Tx) Writer(sub ids.Subgroup, at hlc.Timestamp) Writer {
	st := t.x.subgroup(sub)
	t.touch(st, at)
	return &writer{t: t, committed: reader{x: t.x, sub: st, at: hlc.Latest}, at: at}
}

func (t *Tx) touch(st *subgroup, at hlc.Timestamp) {
	newest := hlc.Timestamp(st.intent.Load())
	for i := range t.subs {
		if t.subs[i].st == st {
			newest = max(newest, t.subs[i].at)
			t.subs[i].at = at
			st = nil
			break
		}
	}
	if at < newest {
		panic(fmt.Sprintf("index: X3: a change at %d comes after one at %d", at, newest))
	}
	if st != nil {
		t.subs = append(t.subs, touched{st: st, at: at})
	}
}

// touched returns the entry of a subgroup for which the Tx has had a Writer.
func (t *Tx) touched(sub ids.Subgroup) *touched {
	return &t.subs[slices.IndexFunc(t.subs, func(s touched) bool { return s.st.id == sub })]
}

// SetMeta stores an unversioned value outside all subgroups, atomically with the Tx. Meta returns
// it after Commit.
func (t *Tx) SetMeta(key string, value []byte) {
	t.out = append(t.out, Change{Key: metaKey(key), Value: bytes.Clone(value)})
}

// Len returns the number of keys changed so far, so that the caller can bound a Tx.
func (t *Tx) Len() int { return t.overlay.Len() }

// Discard ends the Tx without effect.
func (t *Tx) Discard() {
	clear(t.out)
	clear(t.subs)
	clear(t.listed)
	*t = Tx{x: t.x, out: t.out[:0], subs: t.subs[:0], listed: t.listed[:0]}
}

// Commit atomically makes the changes visible and ends the Tx. If it fails, none are visible and
// all later commits fail (see Err).
func (t *Tx) Commit() error {
	defer t.Discard()
	t.updateGenerations()
	if err := t.x.Err(); err != nil {
		return err
	}
	t.overlay.Each(func(live []byte, p *pending) {
		switch {
		case p.row != nil:
			t.out = append(t.out, Change{Key: live, Value: p.row, New: !p.inStore})
		case p.inStore:
			t.out = append(t.out, Change{Key: live, Delete: true})
		}
	})
	// The package comment explains the order of the following steps.
	t.x.gaps.beginCommit(&t.overlay)
	defer t.x.gaps.endCommit(&t.overlay)
	for _, s := range t.subs {
		s.st.intent.Store(int64(s.at))
		key := prefix(make([]byte, 0, prefixLen+8), tableNewest, s.st.id)
		row := binary.BigEndian.AppendUint64(key, uint64(s.at))
		t.out = append(t.out, Change{Key: row[:prefixLen:prefixLen], Value: row[prefixLen:]})
	}
	if err := t.x.kv.Apply(t.out); err != nil {
		t.x.fail(errs.Wrap(errs.KindOf(err), err, "index: commit"))
		return t.x.Err()
	}
	t.overlay.Each(func(live []byte, p *pending) {
		t.x.cache.publish(live, p.row, p.since)
	})
	for _, s := range t.subs {
		s.st.newest.Store(int64(s.at))
	}
	return nil
}

// Reader returns a subgroup's state with the changes of the Tx so far. It is valid until the Tx ends.
func (t *Tx) Reader(sub ids.Subgroup) Reader {
	return &writer{t: t, committed: reader{x: t.x, sub: t.x.subgroup(sub), at: hlc.Latest}}
}

// Committed returns the index, whose readers do not see the changes of the Tx.
func (t *Tx) Committed() *Index { return t.x }

// Touches reports whether the Tx may have changed a subgroup.
func (t *Tx) Touches(sub ids.Subgroup) bool {
	return slices.ContainsFunc(t.subs, func(s touched) bool { return s.st.id == sub })
}
