package backup

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// A memStore is a store.Store whose uploads a test can hold up.
type memStore struct {
	target string // instead of /target

	mu      sync.Mutex
	objects map[string][]byte
	written map[string]time.Time
	down    bool
	locked  bool
	room    int // for all objects, in bytes; 0 for no limit
	allowed int // how many more uploads succeed before the next ones wait; negative for no limit
	changed chan struct{}
	creates int
	lists   int
	reads   int

	beforeRead func(name string) error // may be nil
}

func newMemStore() *memStore {
	return &memStore{objects: map[string][]byte{}, written: map[string]time.Time{}, allowed: -1, changed: make(chan struct{})}
}

var errDown = errs.New(errs.IO, "the store is down")

// change runs fn under the lock, and wakes the uploads that wait.
func (s *memStore) change(fn func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn()
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *memStore) allow(uploads int) { s.change(func() { s.allowed = uploads }) }
func (s *memStore) setDown(down bool) { s.change(func() { s.down = down }) }

// clone returns what a reader would find if the cluster were lost now.
func (s *memStore) clone() *memStore {
	c := newMemStore()
	s.change(func() { c.objects, c.written = maps.Clone(s.objects), maps.Clone(s.written) })
	return c
}

// names returns the names that contain a text, in ascending order.
func (s *memStore) names(containing string) (names []string) {
	s.change(func() { names = slices.Sorted(maps.Keys(s.objects)) })
	return slices.DeleteFunc(names, func(name string) bool { return !strings.Contains(name, containing) })
}

// size returns the bytes of the objects whose names contain a text.
func (s *memStore) size(containing string) (sum int) {
	for _, name := range s.names(containing) {
		s.change(func() { sum += len(s.objects[name]) })
	}
	return sum
}

func (s *memStore) usedLocked() (sum int) {
	for _, object := range s.objects {
		sum += len(object)
	}
	return sum
}

func (s *memStore) Location() store.Location {
	return store.Location{Target: cmp.Or(s.target, "/target")}
}

func (s *memStore) Create(ctx context.Context, name string, data []byte, pace store.Pace) error {
	for portion := range slices.Chunk(data, 32<<10) {
		if pace != nil {
			if err := pace(ctx, len(portion)); err != nil {
				return err
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.allowed == 0 && !s.down && ctx.Err() == nil {
		changed := s.changed
		tasks.Unlocked(&s.mu, func() {
			select {
			case <-changed:
			case <-ctx.Done():
			}
		})
	}
	switch _, exists := s.objects[name]; {
	case ctx.Err() != nil:
		return tasks.Interrupted(ctx)
	case s.down:
		return errDown
	case exists:
		return errs.Exists
	case s.room != 0 && s.usedLocked()+len(data) > s.room:
		return errs.NoSpace
	}
	s.objects[name], s.written[name] = bytes.Clone(data), time.Now()
	s.allowed, s.creates = max(s.allowed-1, -1), s.creates+1
	return nil
}

func (s *memStore) Require(m store.Marker) store.Store { return markedStore{s, m} }

type markedStore struct {
	*memStore
	marker store.Marker
}

func (s markedStore) Create(ctx context.Context, name string, data []byte, pace store.Pace) error {
	for _, marker := range s.marker.Names {
		if found, _ := s.Read(ctx, store.Object{Name: marker}); bytes.Equal(found, s.marker.Contents) {
			return s.memStore.Create(ctx, name, data, pace)
		}
	}
	return store.ErrNoMarker
}

func (s *memStore) Read(_ context.Context, o store.Object) ([]byte, error) {
	s.mu.Lock()
	beforeRead := s.beforeRead
	s.mu.Unlock()
	if beforeRead != nil {
		if err := beforeRead(o.Name); err != nil {
			return nil, err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reads++
	if data, ok := s.objects[o.Name]; ok {
		return bytes.Clone(data), nil
	}
	return nil, errs.NotFound
}

func (s *memStore) Prepare(context.Context) error { return nil }

func (s *memStore) Size(_ context.Context, name string) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if data, ok := s.objects[name]; ok {
		return int64(len(data)), nil
	}
	return 0, errs.NotFound
}

func (s *memStore) List(_ context.Context, prefix string) (listed []store.Object, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lists++; s.down {
		return nil, errDown
	}
	for _, name := range slices.Sorted(maps.Keys(s.objects)) {
		if strings.HasPrefix(name, prefix) {
			listed = append(listed, store.Object{Name: name, Size: int64(len(s.objects[name])), Written: s.written[name]})
		}
	}
	return listed, nil
}

func (s *memStore) Dirs(ctx context.Context) (dirs []string, _ error) {
	listed, err := s.List(ctx, "")
	for _, o := range listed {
		if dir, _, ok := strings.Cut(o.Name, "/"); ok {
			dirs = append(dirs, dir)
		}
	}
	return slices.Compact(dirs), err
}

func (s *memStore) Delete(_ context.Context, name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locked {
		return store.ErrLocked
	}
	delete(s.objects, name)
	return nil
}
