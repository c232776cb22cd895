package index

import (
	"bytes"

	"dfs/internal/index/btree"
)

// treeIter iterates over the keys in [from, to) of an immutable tree.
type treeIter[V any] struct {
	tree     btree.Tree[V]
	from, to []byte
	key      []byte
	val      V
	ok       bool
}

func (i *treeIter[V]) setPosition(key []byte, val V, ok bool) bool {
	i.ok = ok && bytes.Compare(key, i.from) >= 0 && bytes.Compare(key, i.to) < 0
	i.key = key
	i.val = val
	return i.ok
}

func (i *treeIter[V]) SeekGE(key []byte) bool {
	if bytes.Compare(key, i.from) < 0 {
		key = i.from
	}
	return i.setPosition(i.tree.Ceil(key, false))
}

func (i *treeIter[V]) SeekLT(key []byte) bool {
	if bytes.Compare(key, i.to) > 0 {
		key = i.to
	}
	return i.setPosition(i.tree.Lower(key))
}

func (i *treeIter[V]) Next() bool  { return i.setPosition(i.tree.Ceil(i.key, true)) }
func (i *treeIter[V]) Prev() bool  { return i.setPosition(i.tree.Lower(i.key)) }
func (i *treeIter[V]) Valid() bool { return i.ok }
func (i *treeIter[V]) Key() []byte { return i.key }
