package fusefs

import (
	"context"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/namespace"
)

// unreachableStore has a remote namespace and caches nothing of it.
type unreachableStore struct {
	Store
	names *index.Index
	down  bool
}

func (s *unreachableStore) Local() bool                           { return false }
func (s *unreachableStore) Locate(ids.Subgroup) (ids.Group, bool) { return 1, false }
func (s *unreachableStore) CanReadLatest(...ids.Subgroup) bool    { return false }

func (s *unreachableStore) Applied(ids.Subgroup) index.Reader {
	return index.New(index.NewMem(), index.Config{}).At(ids.Namespace, hlc.Latest)
}

func (s *unreachableStore) ReadLatest(context.Context, ids.Subgroup) (index.Reader, error) {
	if s.down {
		return nil, errs.Interrupted
	}
	return s.names.At(ids.Namespace, hlc.Latest), nil
}

// U2: a mount without a replica still has the root's attributes when no node is reachable.
func TestRootOutlivesRemoteNamespace(t *testing.T) {
	store := &unreachableStore{names: index.New(index.NewMem(), index.Config{})}
	tx := store.names.Begin()
	namespace.Apply(tx.Writer(ids.Namespace, 1), 1, namespace.Init{UID: 7}.Encode())
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	reads := &stateReader{store: store, rootTimeout: defaultRootTimeout}
	top := &node{id: rootID}
	top.ino = ids.RootIno
	for _, store.down = range []bool{false, true} {
		r, err := reads.forTraversal(t.Context(), top)
		if err != nil {
			t.Fatal(err)
		}
		if root, err := namespace.Stat(r, ids.RootIno); err != nil || root.UID != 7 {
			t.Errorf("unreachable: %v: the root is %+v, %v", store.down, root, err)
		}
	}
}
