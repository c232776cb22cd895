package kcache

import (
	"math"
	"testing"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
)

// oneDirectory is a table of Nodes with a single directory.
type oneDirectory struct {
	Nodes
	at Dentry
}

func (d *oneDirectory) DentryOf(ids.Ino) Dentry { return d.at }

func (d *oneDirectory) Moved(_ ids.Ino, _, to Dentry) { d.at = to }

// U37: a caller whose system call is unknown may be looking up the target of a rename(2).
func TestUnknownCallerMovesNoDirectory(t *testing.T) {
	k := newFakeKernel(t)
	dir := &oneDirectory{at: Dentry{Parent: 1, Name: "old"}}
	k.Nodes = dir
	for _, thread := range []uint32{0, math.MaxInt32} {
		ctx := (&vfs.Callers{Store: k.store}).New(t.Context(), nil, vfs.Origin{Thread: thread})
		k.BeforeLookupReply(ctx, 2, Dentry{Parent: 1, Name: "new"}, false)
		if dir.at.Name != "old" {
			t.Fatalf("the lookup by thread %d has moved the directory", thread)
		}
	}
}
