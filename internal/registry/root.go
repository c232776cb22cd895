package registry

import (
	"context"
	"fmt"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/shards/group"
)

// FenceKey returns the key of the highest fenced mount incarnation of a node or a client, a number.
func FenceKey(node ids.NodeID) string { return fmt.Sprintf("fence/%d", node) }

// rootStore is the registry in the root group.
type rootStore struct{ root *group.Replica }

// NewStore returns the Store in a node's replica of the root group.
func NewStore(root *group.Replica) Store { return rootStore{root} }

// Load implements Store.
func (s rootStore) Load(ctx context.Context) (Snapshot, error) {
	if _, err := s.root.Engine.ReadLatest(ctx, ids.Namespace); err != nil {
		return nil, err
	}
	snapshot := Snapshot{}
	for key, e := range group.Entries(s.root.Index) {
		snapshot[key] = Entry(e)
	}
	if err := s.root.Index.Err(); err != nil {
		return nil, err
	}
	return snapshot, s.root.Engine.Sync(ctx)
}

// Put implements Store.
func (s rootStore) Put(ctx context.Context, key string, revision uint64, value []byte) error {
	call, err := s.root.Engine.Submit(ctx, ids.Namespace, group.Put{Key: key, Revision: revision, Value: value}.Encode())
	if err != nil {
		return err
	}
	result, err := call.Wait(ctx)
	if err == nil && result.Kind != errs.OK {
		err = errs.New(result.Kind, "update %s in the registry: %v", key, result.Kind)
	}
	return err
}
