package backup

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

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

func (s *unmountedStore) Stat(ctx context.Context, name string) (store.Object, error) {
	s.count()
	return s.memStore.Stat(ctx, name)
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

// BA2: a target that hangs during an extraction costs only the files that were not complete yet, and a few minutes.
func TestExtractKeepsCompleteFiles(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		names := m.fill(4, 100)
		m.startBackup(settings)
		m.sync(false)
		early := m.store.names("/data/")
		m.write(names[0], 100, m.random(100))
		want := []string{"/" + names[0]}
		for range 6 { // more packs than an extraction tries
			want = append(want, "/"+m.fill(1, 100)[0])
			m.sync(false)
		}
		slices.Sort(want)

		s := m.store.clone()
		s.beforeRead = func(name string) error {
			if !strings.Contains(name, "/data/") || slices.Contains(early, name) {
				return nil
			}
			time.Sleep(30 * time.Second)
			s.setDown(true)
			return errs.Unavailable
		}
		began := time.Now()
		result, err := m.checkExtracted(open(s), 0)
		m.must(err)
		if took := time.Since(began); took < time.Minute || took > 3*time.Minute {
			t.Errorf("the extraction has waited for %v", took)
		}
		var failed []string
		for _, f := range result.Failed {
			failed = append(failed, f.Path)
		}
		slices.Sort(failed)
		if !slices.Equal(failed, want) || result.Files != 3 || len(result.Damage) > 0 {
			t.Errorf("the result is %+v", result)
		}
	})
}
