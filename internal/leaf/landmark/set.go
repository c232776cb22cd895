package landmark

import (
	"maps"
	"sync"

	"dfs/internal/leaf/ids"
)

// A Set has the latest landmark of each group. It is safe for concurrent use. A nil Set stays empty.
type Set struct {
	changed chan struct{}

	mu     sync.Mutex
	latest map[ids.Group]Landmark
}

// NewSet returns an empty set.
func NewSet() *Set {
	return &Set{changed: make(chan struct{}, 1), latest: map[ids.Group]Landmark{}}
}

// Get returns the landmark of a group, or zero.
func (s *Set) Get(g ids.Group) Landmark {
	if s == nil {
		return Landmark{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.latest[g]
}

// All returns a copy of the contents.
func (s *Set) All() map[ids.Group]Landmark {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.latest)
}

// Note makes l the landmark of a group, unless the set has a later one. It does not block.
func (s *Set) Note(g ids.Group, l Landmark) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if l.Time > s.latest[g].Time {
		s.latest[g] = l
		s.signal()
	}
}

// Forget removes the landmark of a group.
func (s *Set) Forget(g ids.Group) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.latest, g)
	s.signal()
}

// Changed returns a channel that has an element after a change. It is for the one goroutine that saves the set.
func (s *Set) Changed() <-chan struct{} { return s.changed }

func (s *Set) signal() {
	select {
	case s.changed <- struct{}{}:
	default:
	}
}
