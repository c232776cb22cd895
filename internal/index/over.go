package index

import "bytes"

// overlayIter merges a tree over another iterator. The tree's values and tombstones shadow the rows
// below.
type overIter struct {
	top   treeIter[held]
	low   Iter
	order int  // source of the current row: < 0 upper, > 0 lower, 0 both have the key
	back  bool // the last move was backward, so both are at or before the current key
	ok    bool
}

func newOverIter(top tree[held], low Iter, from, to []byte) *overIter {
	return &overIter{top: treeIter[held]{tree: top, from: from, to: to}, low: low}
}

func (i *overIter) SeekGE(key []byte) bool {
	i.top.SeekGE(key)
	i.low.SeekGE(key)
	i.back = false
	return i.settle()
}

func (i *overIter) SeekLT(key []byte) bool {
	i.top.SeekLT(key)
	i.low.SeekLT(key)
	i.back = true
	return i.settle()
}

func (i *overIter) Next() bool {
	if i.back {
		return i.SeekGE(append(bytes.Clone(i.Key()), 0))
	}
	i.step()
	return i.settle()
}

func (i *overIter) Prev() bool {
	if !i.back {
		return i.SeekLT(bytes.Clone(i.Key()))
	}
	i.step()
	return i.settle()
}

// step advances the iterators that are at the current key.
func (i *overIter) step() {
	switch {
	case i.order > 0:
	case i.back:
		i.top.Prev()
	default:
		i.top.Next()
	}
	switch {
	case i.order < 0:
	case i.back:
		i.low.Prev()
	default:
		i.low.Next()
	}
}

// findVisible selects the current row from the two iterators, skipping deleted keys.
func (i *overIter) settle() bool {
	for {
		switch {
		case !i.top.ok && !i.low.Valid():
			i.ok = false
			return false
		case !i.top.ok:
			i.order = 1
		case !i.low.Valid():
			i.order = -1
		default:
			if i.order = bytes.Compare(i.top.key, i.low.Key()); i.back {
				i.order = -i.order
			}
		}
		if i.order > 0 || !i.top.val.deleted {
			i.ok = true
			return true
		}
		i.step()
	}
}

func (i *overIter) Valid() bool { return i.ok }

func (i *overIter) Key() []byte {
	if i.order <= 0 {
		return i.top.key
	}
	return i.low.Key()
}

func (i *overIter) Value() []byte {
	if i.order <= 0 {
		return i.top.val.value
	}
	return i.low.Value()
}

func (i *overIter) Close() error { return i.low.Close() }
