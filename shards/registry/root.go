package registry

import (
	"context"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/group"
)

// rootStore is the registry in the root group.
type rootStore struct {
	root      *group.Replica
	scheduler *tasks.Scheduler
}

// NewStore returns the Store in a node's replica of the root group. scheduler is nil except in a
// simulator.
func NewStore(root *group.Replica, scheduler *tasks.Scheduler) Store {
	return rootStore{root, scheduler}
}

// Applied returns the registry as a replica of the root group has applied it. That needs no quorum, but
// the result may be out of date, and its latest changes may not be durable yet.
func Applied(root *group.Replica) Snapshot {
	snapshot := Snapshot{}
	for key, e := range group.Entries(root.Index) {
		snapshot[key] = Entry(e)
	}
	return snapshot
}

// Lookup returns the value of one key, or nil, linearizably. The value may not be durable yet.
func Lookup(ctx context.Context, root *group.Replica, key string) ([]byte, error) {
	if _, err := root.Engine.ReadLatest(ctx, ids.Namespace); err != nil {
		return nil, err
	}
	value := group.Value(root.Index, key)
	return value, root.Index.Err()
}

// Load implements Store.
func (s rootStore) Load(ctx context.Context) (Snapshot, error) {
	read, err := s.root.Engine.ReadLatestAsync(ids.Namespace)
	if err == nil {
		err = s.wait(ctx, read)
	}
	if err != nil {
		return nil, err
	}
	snapshot := Applied(s.root)
	if err := s.root.Index.Err(); err != nil {
		return nil, err
	}
	sync, err := s.root.Engine.SyncAsync()
	if err != nil {
		return nil, err
	}
	return snapshot, s.wait(ctx, sync)
}

func (s rootStore) wait(ctx context.Context, p shards.Pending) error {
	s.scheduler.Expect(ctx, p.Ready)
	_, err := p.Wait(ctx)
	return err
}

// Put implements Store.
func (s rootStore) Put(ctx context.Context, key string, revision uint64, value []byte) error {
	call, err := s.submit(ctx, group.Put{Key: key, Revision: revision, Value: value}.Encode())
	if err != nil {
		return err
	}
	s.scheduler.Expect(ctx, call.Ready)
	result, err := call.Wait(ctx)
	if err == nil && result.Kind != errs.OK {
		err = errs.New(result.Kind, "update %s in the registry: %v", key, result.Kind)
	}
	return err
}

func (s rootStore) submit(ctx context.Context, op []byte) (*shards.Call, error) {
	return s.root.Engine.Submit(ctx, ids.Namespace, op, nil, shards.SubmitOptions{Scheduler: s.scheduler})
}
