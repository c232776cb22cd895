package sim

// event is a scheduled function call (fn), inbox delivery (in) or connection attempt (link).
type event struct {
	at   Nanos
	seq  uint64 // scheduling order; breaks ties between equal times
	fn   func()
	in   *linkEnd
	link *link
}

func (e *event) before(o *event) bool { return e.at < o.at || e.at == o.at && e.seq < o.seq }

// eventQueue is a binary min-heap of events. The heap entries are pointer-free, so that moving them
// is cheap.
type eventQueue struct {
	heap   []heapEntry
	events []event
	free   []int32 // unused indexes in events
	seq    uint64
}

type heapEntry struct {
	at    Nanos
	seq   uint64
	index int32 // index in eventQueue.events
}

func (d *heapEntry) before(o *heapEntry) bool { return d.at < o.at || d.at == o.at && d.seq < o.seq }

func (q *eventQueue) push(e event) {
	q.seq++
	e.seq = q.seq
	d := heapEntry{at: e.at, seq: e.seq, index: int32(len(q.events))}
	if last := len(q.free) - 1; last >= 0 {
		d.index = q.free[last]
		q.free = q.free[:last]
		q.events[d.index] = e
	} else {
		q.events = append(q.events, e)
	}
	q.heap = append(q.heap, d)
	h := q.heap
	i := len(q.heap) - 1
	for ; i > 0; i = (i - 1) / 2 {
		parent := &h[(i-1)/2]
		if !d.before(parent) {
			break
		}
		h[i] = *parent
	}
	h[i] = d
}

func (q *eventQueue) pop() event {
	h := q.heap
	index := q.heap[0].index
	d := h[len(h)-1]
	h = h[:len(h)-1]
	q.heap = h
	for i := 0; len(h) > 0; {
		child := 2*i + 1
		if child+1 < len(h) && h[child+1].before(&h[child]) {
			child++
		}
		if child >= len(h) || d.before(&h[child]) {
			h[i] = d
			break
		}
		h[i] = h[child]
		i = child
	}
	e := q.events[index]
	q.events[index] = event{}
	q.free = append(q.free, index)
	return e
}

// fifo is a queue that reuses its memory.
type fifo[T any] struct {
	items []T
	head  int
}

func (f *fifo[T]) len() int  { return len(f.items) - f.head }
func (f *fifo[T]) first() *T { return &f.items[f.head] }
func (f *fifo[T]) all() []T  { return f.items[f.head:] }
func (f *fifo[T]) clear()    { f.truncate(0) }
func (f *fifo[T]) push(v T) {
	if f.head > 32 && f.head > len(f.items)/2 {
		k := copy(f.items, f.items[f.head:])
		clear(f.items[k:])
		f.items = f.items[:k]
		f.head = 0
	}
	f.items = append(f.items, v)
}

func (f *fifo[T]) pop() T {
	v := f.items[f.head]
	clear(f.items[f.head : f.head+1])
	f.head++
	return v
}

// truncate keeps only the first n items.
func (f *fifo[T]) truncate(n int) {
	clear(f.items[f.head+n:])
	f.items = f.items[:f.head+n]
}
