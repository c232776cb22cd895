package namespace

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
)

// An ownOp is an operation of this package. No other operation can change an inode.
type ownOp interface {
	apply(c *change) (errs.Kind, []byte)
}

// dispatch passes a decoded operation to the package that defines it.
func (c *change) dispatch(op Op) (errs.Kind, []byte) {
	switch op := op.(type) {
	case ownOp:
		return op.apply(c)
	case locks.Op:
		return locks.Apply(tx{c}, op)
	}
	return retain.Apply(tx{c}, op.(retain.Op))
}

// tx is the part of a change that other packages may use. It implements locks.Tx and retain.Tx.
type tx struct{ c *change }

func (t tx) Format() dataformat.Format { return t.c.format }
func (t tx) Before() index.Reader      { return t.c.r }
func (t tx) Put(key, value []byte)     { t.c.put(key, value) }
func (t tx) Delete(key []byte)         { t.c.delete(key) }
func (t tx) Now() hlc.Timestamp        { return hlc.Timestamp(t.c.now) }
func (t tx) Tree() retain.Tree         { return TreeOf(t.c.r) }
func (t tx) AwaitQueues(dir ids.Ino)   { t.c.trees = append(t.c.trees, dir) }
func (t tx) SkipForgottenInodes()      { t.c.counters().skipForgotten() }

// Notify writes the Holding of a mount back unchanged. A gateway reports the operations that write
// a row which the mount has read, and a mount reads its Holding to learn of recalls.
func (t tx) Notify(node ids.NodeID) {
	key := HoldingKey(node)
	if value, ok := t.c.r.Get(key); ok {
		t.c.put(key, slices.Clone(value))
	} else {
		t.c.delete(key)
	}
}

// TreeOf returns the inodes of a state in the form that package retain reads.
func TreeOf(r index.Reader) retain.Tree { return treeReader{r} }

type treeReader struct{ r index.Reader }

func (t treeReader) LastInode() ids.Ino       { return LastInode(t.r) }
func (t treeReader) Deleted(ino ids.Ino) bool { return Deleted(t.r, ino) }

func (t treeReader) Inode(ino ids.Ino) retain.Inode {
	n, err := Stat(t.r, ino)
	if err != nil {
		return retain.Inode{}
	}
	return retain.Inode{Exists: true, Linked: n.Nlink > 0, IsDir: n.IsDir(), UID: n.UID, Born: hlc.Timestamp(n.Btime)}
}

func (t treeReader) Producer(ino ids.Ino) retain.Producer {
	n, _ := Stat(t.r, ino)
	return ProducerOf(t.r, n.Quota, n.UID)
}

func (t treeReader) PathFits(dir ids.Ino, limit int) bool {
	length := 0
	for dir != ids.RootIno && length <= limit {
		parent, _ := Parent(t.r, dir)
		length += len("/") + len(DirName(t.r, parent, dir))
		dir = parent
	}
	return length <= limit
}
