package backup

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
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
	// refuse, unless it is nil, may fail any request for a name. exists says whether the store has the object.
	refuse func(name string, exists bool) error

	archived map[string]bool
	garbled  map[string]bool // the objects whose next download has a wrong byte
	// unconditional makes Create replace an object.
	unconditional bool
	// unlisted has the objects that a stale listing lacks.
	unlisted map[string]bool
	ghosts   []string // deleted objects that a stale listing still has
	// weather, unless it is nil, makes one request in eight fail, loses replies, and makes listings stale.
	weather *rand.Rand
}

func newMemStore() *memStore {
	return &memStore{
		objects: map[string][]byte{}, written: map[string]time.Time{}, allowed: -1, changed: make(chan struct{}),
		archived: map[string]bool{}, unlisted: map[string]bool{},
	}
}

var errDown = errs.New(errs.IO, "the store is down")

var errBusy = errs.New(errs.Unavailable, "the store is busy")

func (s *memStore) refusal(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refuse == nil {
		return nil
	}
	_, exists := s.objects[name]
	return s.refuse(name, exists)
}

// strikesLocked reports whether a request meets a fault of s.weather.
func (s *memStore) strikesLocked() bool { return s.weather != nil && s.weather.IntN(8) == 0 }

// archive archives the objects that exist now, and whose names contain a text.
func (s *memStore) archive(containing string) {
	names := s.names(containing)
	s.change(func() {
		for _, name := range names {
			s.archived[name] = true
		}
	})
}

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
	if err := s.refusal(name); errs.KindOf(err) == errs.Unavailable {
		return err
	}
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
	case s.strikesLocked():
		return errBusy
	case exists && !s.unconditional:
		return errs.Exists
	case s.room != 0 && s.usedLocked()+len(data) > s.room:
		return errs.NoSpace
	}
	s.objects[name], s.written[name] = bytes.Clone(data), time.Now()
	s.allowed, s.creates = max(s.allowed-1, -1), s.creates+1
	if s.strikesLocked() {
		return errBusy
	}
	return nil
}

func (s *memStore) Require(m store.Marker) store.Store { return markedStore{s, m} }

type markedStore struct {
	*memStore
	marker store.Marker
}

func (s markedStore) Create(ctx context.Context, name string, data []byte, pace store.Pace) error {
	for _, marker := range s.marker.Names {
		var found []byte
		s.change(func() { found = s.objects[marker] })
		if bytes.Equal(found, s.marker.Contents) {
			return s.memStore.Create(ctx, name, data, pace)
		}
	}
	return store.ErrNoMarker
}

func (s *memStore) Read(_ context.Context, o store.Object) ([]byte, error) {
	if err := s.refusal(o.Name); err != nil {
		return nil, err
	}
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
	if s.strikesLocked() {
		return nil, errBusy
	}
	if s.archived[o.Name] {
		return nil, errs.Wrap(errs.IO, store.ErrArchived, "read %s", o.Name)
	}
	if data, ok := s.objects[o.Name]; ok {
		data = bytes.Clone(data)
		if s.garbled[o.Name] {
			delete(s.garbled, o.Name)
			data[len(data)/2]++
		}
		return data, nil
	}
	return nil, errs.NotFound
}

func (s *memStore) Prepare(context.Context) error { return nil }

func (s *memStore) Probe(_ context.Context, o store.Object) error {
	if err := s.refusal(o.Name); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.archived[o.Name] {
		return store.ErrArchived
	}
	return nil
}

func (s *memStore) Stat(_ context.Context, name string) (store.Object, error) {
	if err := s.refusal(name); err != nil {
		return store.Object{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch data, ok := s.objects[name]; {
	case s.down:
		return store.Object{}, errDown
	case s.strikesLocked():
		return store.Object{}, errBusy
	case ok:
		return store.Object{Name: name, Size: int64(len(data)), Written: s.written[name]}, nil
	}
	return store.Object{}, errs.NotFound
}

func (s *memStore) List(_ context.Context, prefix string) (listed []store.Object, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lists++; s.down {
		return nil, errDown
	}
	if s.strikesLocked() {
		return nil, errBusy
	}
	// No reader can guess the name of an idle note or of an older chain. TestStaleListingLacksNote and
	// TestStaleListing cover those.
	lags := prefix != "" && !strings.HasSuffix(prefix, "/idle/")
	names := slices.AppendSeq(slices.Clone(s.ghosts), maps.Keys(s.objects))
	slices.Sort(names)
	for _, name := range names {
		if strings.HasPrefix(name, prefix) && !s.unlisted[name] && !(lags && s.strikesLocked()) {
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
	if err := s.refusal(name); errs.KindOf(err) == errs.Unavailable {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locked {
		return store.ErrLocked
	}
	delete(s.objects, name)
	delete(s.archived, name)
	return nil
}
