package vfs

import (
	"context"
	"sync"

	"dfs/internal/leaf/ids"
)

// ReadSet holds the data shards that a request or a call has begun to read.
type ReadSet struct{ subs sync.Map }

type readSetKey struct{}

// NoteRead adds a subgroup to the ReadSet of ctx, if it has one.
func NoteRead(ctx context.Context, sub ids.Subgroup) {
	if s, ok := ctx.Value(readSetKey{}).(*ReadSet); ok {
		s.subs.LoadOrStore(sub, nil)
	}
}

// Overdue fails if the Store has given up on the namespace or on a subgroup in s.
func (s *ReadSet) Overdue(store Replica) error {
	_, err := store.Outage(ids.Namespace)
	for sub := range s.subs.Range {
		if err == nil {
			_, err = store.Outage(sub.(ids.Subgroup))
		}
	}
	return err
}

// Track returns a context whose reads are added to s. So are those of a caller made from it.
func (s *ReadSet) Track(ctx context.Context) context.Context {
	return context.WithValue(ctx, readSetKey{}, s)
}
