package object

import (
	"context"
	"io"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// A sectionRecorder is a session that takes a while to accept each section, and records its index.
type sectionRecorder struct {
	session.Session
	mu      sync.Mutex
	indexes []uint32
}

func (*sectionRecorder) Self() streams.MemberID { return streams.MemberID{} }

func (c *sectionRecorder) Submit(_ context.Context, op *streams.Op, _ []byte, done func(streams.Result, error)) error {
	time.Sleep(time.Millisecond)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.indexes = append(c.indexes, op.Index)
	done(streams.Result{}, nil)
	return nil
}

// OB8
func TestUploadsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		typ := &Type{Interruptible: true, Snapshot: func(_ any, w io.Writer) error {
			_, err := w.Write(make([]byte, client.SectionBytes+1))
			return err
		}}
		typ.Restore = func(io.Reader) (any, error) { return nil, nil }
		o := newObject(&Node{}, typ, "o", spec{Shards: 1}, 0, Options{Logger: slog.Default()})
		r, s := newReplica(o.shards[0]), &sectionRecorder{}
		r.session = s
		r.setLive(newMachine(typ, 0, nil, streams.Position{}))
		var callers sync.WaitGroup
		for range 2 {
			callers.Go(func() {
				if err := r.storeSnapshot(t.Context(), s, false); err != nil {
					t.Error(err)
				}
			})
		}
		callers.Wait()
		if !slices.Equal(s.indexes, []uint32{0, 1, 0, 1}) {
			t.Errorf("the sections were submitted in the order %v", s.indexes)
		}
	})
}
