package kcache

import (
	"math"
	"testing"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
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
		ctx := (&state.Callers{Store: k.store}).New(t.Context(), nil, state.Origin{Thread: thread})
		k.BeforeLookupReply(ctx, 2, Dentry{Parent: 1, Name: "new"}, false)
		if dir.at.Name != "old" {
			t.Fatalf("the lookup by thread %d has moved the directory", thread)
		}
	}
}

// U26: a mount without a replica follows a renamed directory, and sends no request for a renamed file.
func TestRenamedFileCostsNoRequest(t *testing.T) {
	k := newFakeKernel(t)
	k.lookup(ids.RootIno)
	store := vfstest.New(t, vfstest.Config{Remote: true})
	store.Run(t, "write f 1; write g 2; mkdir d")
	ctx := index.NewScope(t.Context())
	w := newRenameFollower(&Config{Store: store, FS: vfstest.NewFS(t, vfs.Config{Store: store}), Nodes: k, Root: ids.RootIno})
	store.OnApply(func(sub ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) { w.onApply(sub, op) })
	_, err := namespace.Stat(store.Applied(ctx, ids.Namespace), ids.RootIno) // subscribes to the directory
	must(t, err)
	for _, c := range []struct {
		script string
		asks   bool
	}{{"mv f h", false}, {"swap g h", false}, {"mv d e", true}, {"swap g e", true}, {"swap g e", true}} {
		store.Run(t, c.script)
		must(t, store.AwaitLatest(ctx, ids.Namespace))
		before := store.Requests()
		for len(w.renamed) > 0 {
			w.follow(ctx, <-w.renamed)
		}
		if sent := store.Requests() - before; (sent > 0) != c.asks {
			t.Errorf("%s: %d requests", c.script, sent)
		}
	}
}
