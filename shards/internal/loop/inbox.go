package loop

import "sync"

// An event is work that another goroutine hands to the event loop.
type event struct {
	run          func()
	evenIfFailed bool
}

// inbox is a double-buffered queue of events with many producers and one consumer.
type inbox struct {
	mu            sync.Mutex
	queued, taken []event
}

func (q *inbox) add(e event) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.queued = append(q.queued, e)
}

// take removes all events. The result is valid until the next call.
func (q *inbox) take() []event {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.taken, q.queued = q.queued, q.taken[:0]
	return q.taken
}
