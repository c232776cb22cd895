package btree

import (
	"bytes"
	"slices"
)

// maxItems is the maximum number of keys in a node.
const maxItems = 48

// Tree is an ordered map with byte-string keys. It retains the keys passed to it, which must not be
// modified afterwards. The zero value is an empty tree. Concurrent reads are safe while there is no
// writer; a snapshot is an independent tree.
type Tree[V any] struct {
	root  *node[V]
	owner *owner // nodes with this owner may be modified in place
	count int
}

// owner is an identity token. Its size is non-zero so that each has a distinct address.
type owner struct{ _ byte }

type node[V any] struct {
	owner    *owner
	keys     [][]byte // in an inner node, keys[i] is the lower bound of children[i+1]
	vals     []V
	children []*node[V] // nil in a leaf
}

// Share makes future writes copy the existing nodes, which turns earlier copies of *t into
// read-only snapshots.
func (t *Tree[V]) Share() { t.owner = nil }

// Snapshot returns an independent copy of t in constant time. It counts as a write to t.
func (t *Tree[V]) Snapshot() Tree[V] {
	t.Share()
	return Tree[V]{root: t.root, count: t.count}
}

// find returns the index or insertion point of key in n.keys, and whether it is present.
func (n *node[V]) find(key []byte) (int, bool) {
	lo := 0
	hi := len(n.keys)
	for lo < hi {
		mid := int(uint(lo+hi) / 2)
		switch c := bytes.Compare(n.keys[mid], key); {
		case c == 0:
			return mid, true
		case c < 0:
			lo = mid + 1
		default:
			hi = mid
		}
	}
	return lo, false
}

// childIndex returns which child of the inner node n may hold key.
func (n *node[V]) childIndex(key []byte) int {
	i, equal := n.find(key)
	if equal {
		i++
	}
	return i
}

// Len returns the number of keys.
func (t *Tree[V]) Len() int { return t.count }

// Get returns the value of key and whether it exists.
func (t *Tree[V]) Get(key []byte) (v V, ok bool) {
	n := t.root
	if n == nil {
		return v, false
	}
	for n.children != nil {
		n = n.children[n.childIndex(key)]
	}
	if i, ok := n.find(key); ok {
		return n.vals[i], true
	}
	return v, false
}

// writable returns n if t owns it, else a copy that t owns.
func (t *Tree[V]) writable(n *node[V]) *node[V] {
	if t.owner == nil {
		t.owner = new(owner)
	}
	if n.owner == t.owner {
		return n
	}
	return &node[V]{
		owner:    t.owner,
		keys:     append(make([][]byte, 0, len(n.keys)+1), n.keys...),
		vals:     append(make([]V, 0, len(n.vals)+1), n.vals...),
		children: slices.Clone(n.children),
	}
}

// Set inserts key or replaces its value.
func (t *Tree[V]) Set(key []byte, v V) {
	slot, _ := t.Slot(key)
	*slot = v
}

// Slot returns a pointer to the value of key, inserting a zero value if the key did not exist. The
// pointer is valid until the next write to t.
func (t *Tree[V]) Slot(key []byte) (v *V, existed bool) {
	if t.root == nil {
		t.root = &node[V]{}
	}
	t.root = t.writable(t.root)
	v, existed, least, right := t.insert(t.root, key)
	if right != nil {
		t.root = &node[V]{owner: t.owner, keys: [][]byte{least}, children: []*node[V]{t.root, right}}
	}
	return v, existed
}

// insert implements Slot for the subtree of the writable node n. If n splits, it also returns the
// new right sibling and its lower bound.
func (t *Tree[V]) insert(n *node[V], key []byte) (v *V, existed bool, least []byte, right *node[V]) {
	if n.children != nil {
		i := n.childIndex(key)
		n.children[i] = t.writable(n.children[i])
		v, existed, least, right = t.insert(n.children[i], key)
		if right == nil {
			return v, existed, nil, nil
		}
		n.keys = slices.Insert(n.keys, i, least)
		n.children = slices.Insert(n.children, i+1, right)
		least, right = n.split()
		return v, existed, least, right
	}
	i, existed := n.find(key)
	if existed {
		return &n.vals[i], true, nil, nil
	}
	var zero V
	n.keys = slices.Insert(n.keys, i, key)
	n.vals = slices.Insert(n.vals, i, zero)
	t.count++
	least, right = n.split()
	if right != nil && i >= len(n.vals) {
		return &right.vals[i-len(n.vals)], false, least, right
	}
	return &n.vals[i], false, least, right
}

// split splits n if it is overfull, and returns the new right sibling and its lower bound.
func (n *node[V]) split() (least []byte, right *node[V]) {
	if len(n.keys) <= maxItems {
		return nil, nil
	}
	// Keys mostly arrive in ascending order, so the left half is left fuller.
	at := len(n.keys) * 3 / 4
	least = n.keys[at]
	right = &node[V]{owner: n.owner}
	if n.children == nil {
		right.keys = slices.Clone(n.keys[at:])
		right.vals = slices.Clone(n.vals[at:])
		clear(n.vals[at:])
		n.vals = n.vals[:at]
	} else {
		right.keys = slices.Clone(n.keys[at+1:])
		right.children = slices.Clone(n.children[at+1:])
		clear(n.children[at+1:])
		n.children = n.children[:at+1]
	}
	clear(n.keys[at:])
	n.keys = n.keys[:at]
	return least, right
}

// Delete removes key if it exists.
func (t *Tree[V]) Delete(key []byte) {
	if _, ok := t.Get(key); !ok {
		return
	}
	t.root = t.writable(t.root)
	t.count--
	if t.remove(t.root, key) {
		t.root = nil
		return
	}
	for len(t.root.children) == 1 {
		t.root = t.root.children[0]
	}
}

// remove deletes an existing key from the subtree of the writable node n, and reports whether n
// became empty.
func (t *Tree[V]) remove(n *node[V], key []byte) bool {
	if n.children == nil {
		i, _ := n.find(key)
		n.keys = slices.Delete(n.keys, i, i+1)
		n.vals = slices.Delete(n.vals, i, i+1)
		return len(n.keys) == 0
	}
	i := n.childIndex(key)
	n.children[i] = t.writable(n.children[i])
	if !t.remove(n.children[i], key) {
		return false
	}
	n.children = slices.Delete(n.children, i, i+1)
	if len(n.children) == 0 {
		return true
	}
	// Remove the separator between the child and one of its siblings.
	k := max(i-1, 0)
	n.keys = slices.Delete(n.keys, k, k+1)
	return false
}

// Each calls fn for all keys in ascending order. fn must not modify the tree.
func (t *Tree[V]) Each(fn func(key []byte, v V)) {
	if t.root != nil {
		t.root.each(fn)
	}
}

func (n *node[V]) each(fn func(key []byte, v V)) {
	for _, child := range n.children {
		child.each(fn)
	}
	for i, v := range n.vals {
		fn(n.keys[i], v)
	}
}

// Ceil returns the least key >= key, or > key if strict is set.
func (t *Tree[V]) Ceil(key []byte, strict bool) (k []byte, v V, ok bool) {
	if t.root == nil {
		return nil, v, false
	}
	return t.root.ceil(key, strict)
}

func (n *node[V]) ceil(key []byte, strict bool) (k []byte, v V, ok bool) {
	if n.children == nil {
		i, equal := n.find(key)
		if equal && strict {
			i++
		}
		if i == len(n.keys) {
			return nil, v, false
		}
		return n.keys[i], n.vals[i], true
	}
	for i := n.childIndex(key); i < len(n.children); i++ {
		// At most two iterations, because no node is empty.
		k, v, ok = n.children[i].ceil(key, strict)
		if ok {
			return k, v, true
		}
	}
	return nil, v, false
}

// Lower returns the greatest key < key.
func (t *Tree[V]) Lower(key []byte) (k []byte, v V, ok bool) {
	if t.root == nil {
		return nil, v, false
	}
	return t.root.lower(key)
}

func (n *node[V]) lower(key []byte) (k []byte, v V, ok bool) {
	if n.children == nil {
		i, _ := n.find(key)
		if i == 0 {
			return nil, v, false
		}
		return n.keys[i-1], n.vals[i-1], true
	}
	for i := n.childIndex(key); i >= 0; i-- {
		k, v, ok = n.children[i].lower(key)
		if ok {
			return k, v, true
		}
	}
	return nil, v, false
}
