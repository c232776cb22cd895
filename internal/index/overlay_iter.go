package index

import (
	"bytes"

	"dfs/internal/index/btree"
)

// overlayIter merges a tree over another iterator. The tree's values and tombstones shadow the rows
// below.
type overlayIter struct {
	upper treeIter[memEntry]
	lower Iter
	order int  // source of the current row: < 0 upper, > 0 lower, 0 both have the key
	back  bool // the last move was backward, so both are at or before the current key
	ok    bool
}

func newOverlayIter(upper btree.Tree[memEntry], lower Iter, from, to []byte) *overlayIter {
	return &overlayIter{upper: treeIter[memEntry]{tree: upper, from: from, to: to}, lower: lower}
}

func (i *overlayIter) SeekGE(key []byte) bool {
	i.upper.SeekGE(key)
	i.lower.SeekGE(key)
	i.back = false
	return i.findVisible()
}

func (i *overlayIter) SeekLT(key []byte) bool {
	i.upper.SeekLT(key)
	i.lower.SeekLT(key)
	i.back = true
	return i.findVisible()
}

func (i *overlayIter) Next() bool {
	if i.back {
		return i.SeekGE(append(bytes.Clone(i.Key()), 0))
	}
	i.step()
	return i.findVisible()
}

func (i *overlayIter) Prev() bool {
	if !i.back {
		return i.SeekLT(bytes.Clone(i.Key()))
	}
	i.step()
	return i.findVisible()
}

// step advances the iterators that are at the current key.
func (i *overlayIter) step() {
	switch {
	case i.order > 0:
	case i.back:
		i.upper.Prev()
	default:
		i.upper.Next()
	}
	switch {
	case i.order < 0:
	case i.back:
		i.lower.Prev()
	default:
		i.lower.Next()
	}
}

// findVisible selects the current row from the two iterators, skipping deleted keys.
func (i *overlayIter) findVisible() bool {
	for {
		switch {
		case !i.upper.ok && !i.lower.Valid():
			i.ok = false
			return false
		case !i.upper.ok:
			i.order = 1
		case !i.lower.Valid():
			i.order = -1
		default:
			i.order = bytes.Compare(i.upper.key, i.lower.Key())
			if i.back {
				i.order = -i.order
			}
		}
		if i.order > 0 || !i.upper.val.deleted {
			i.ok = true
			return true
		}
		i.step()
	}
}

func (i *overlayIter) Valid() bool { return i.ok }

func (i *overlayIter) Key() []byte {
	if i.order <= 0 {
		return i.upper.key
	}
	return i.lower.Key()
}

func (i *overlayIter) Value() []byte {
	if i.order <= 0 {
		return i.upper.val.value
	}
	return i.lower.Value()
}

func (i *overlayIter) Close() error { return i.lower.Close() }
