package backup

import (
	"context"
	"sync/atomic"
	"testing"

	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
)

// An unmountedStore turns into an empty directory after a number of requests.
type unmountedStore struct {
	*memStore
	left atomic.Int64
}

func (s *unmountedStore) count() {
	if s.left.Add(-1) < 0 {
		s.change(func() { clear(s.objects) })
	}
}

func (s *unmountedStore) List(ctx context.Context, prefix string) ([]store.Object, error) {
	s.count()
	return s.memStore.List(ctx, prefix)
}

func (s *unmountedStore) Read(ctx context.Context, o store.Object) ([]byte, error) {
	s.count()
	return s.memStore.Read(ctx, o)
}

// Whenever a target goes away during an extraction, the extraction reports no damage.
func TestUnmountedTargetIsNoDamage(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(3, 100)
		m.startBackup(settings)
		m.sync(false)
		for requests := int64(0); ; requests++ {
			s := &unmountedStore{memStore: m.store.clone()}
			s.left.Store(requests)
			a := open(s.memStore)
			a.Store = s
			result, err := m.checkExtracted(a, 0)
			if errs.KindOf(err) == errs.Corrupt || err == nil && len(result.LostFiles) > 0 {
				t.Errorf("after %d requests: %+v, %v", requests, result, err)
			}
			if s.left.Load() >= 0 {
				m.must(err)
				return
			}
		}
	})
}
