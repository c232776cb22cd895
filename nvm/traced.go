package nvm

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	"dfs/internal/leaf/errs"
)

// Traced is an in-memory Dir for tests. It runs the DAX write path and records every store, flush
// and fence. From this trace, Crash derives the states that a power failure could leave. Directory
// changes are durable immediately; use nvmtest.CrashableDir to test those.
type Traced struct {
	mu     sync.Mutex
	files  map[string]*tracedFile
	events []Event
}

// Event is one recorded store, flush or fence.
type Event struct {
	Kind EventKind
	Name string
	file *tracedFile
	off  int
	data []byte // bytes written; for a flush, only the length matters
}

// EventKind is the type of an Event.
type EventKind int

// The kinds of events.
const (
	Stored   EventKind = iota // cached store: durable after flush and fence, or on eviction
	Streamed                  // non-temporal store: durable after a fence, or earlier by word
	Flushed
	Fenced // applies to all files
)

type tracedFile struct {
	mem     []byte
	initial []byte // contents at the start of the trace
}

// NewTraced returns an empty directory.
func NewTraced() *Traced { return &Traced{files: map[string]*tracedFile{}} }

// Events returns a copy of the trace.
func (t *Traced) Events() []Event {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.events)
}

func (t *Traced) add(e Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.events = append(t.events, e)
}

// tracer is a flusher that records the events of one file.
type tracer struct {
	t    *Traced
	name string
	file *tracedFile
	mem  []byte
}

// offset returns the file offset of dst. It relies on the capacity of dst extending to the end of
// the file.
func (r tracer) offset(dst []byte) int { return cap(r.mem) - cap(dst) }

func (r tracer) store(dst, src []byte) {
	r.t.add(Event{Stored, r.name, r.file, r.offset(dst), slices.Clone(src)})
	copy(dst, src)
}

func (r tracer) stream(dst, src []byte) {
	r.t.add(Event{Streamed, r.name, r.file, r.offset(dst), slices.Clone(src)})
	copy(dst, src)
}

func (r tracer) flush(dst []byte) {
	r.t.add(Event{Flushed, r.name, r.file, r.offset(dst), make([]byte, len(dst))})
}
func (r tracer) fence() { r.t.add(Event{Kind: Fenced}) }

// pendingLine holds the stores to one cache line that are not durable yet.
type pendingLine struct {
	stores  []Event // in program order, clipped to the line
	flushed int     // number of leading stores that the next fence makes durable
}

// Crash replays Events()[:after] and returns one state that a power failure could leave at that
// point. If skip is not negative, the event with that index is omitted. Crash calls pick(n) for
// each nondeterministic choice; pick must return a value in [0, n). See Choices.
func (t *Traced) Crash(after, skip int, pick func(n int) int) *Traced {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := image{mems: map[*tracedFile][]byte{}, lines: map[*tracedFile]map[int]*pendingLine{}}
	for _, f := range t.files {
		m.mems[f] = slices.Clone(f.initial)
		m.lines[f] = map[int]*pendingLine{}
	}
	for i, e := range t.events[:after] {
		switch {
		case e.Kind == Fenced:
			m.fence(i == skip)
		case i != skip && m.lines[e.file] != nil: // nil if the file was removed
			eachLine(e, m.apply)
		}
	}
	c := NewTraced()
	for _, name := range slices.Sorted(maps.Keys(t.files)) {
		f := t.files[name]
		for _, l := range slices.Sorted(maps.Keys(m.lines[f])) {
			m.lines[f][l].survive(m.mems[f], pick)
		}
		c.files[name] = &tracedFile{mem: m.mems[f], initial: slices.Clone(m.mems[f])}
	}
	return c
}

// image is the state of a replay: the durable contents and the pending stores of each file.
type image struct {
	mems  map[*tracedFile][]byte
	lines map[*tracedFile]map[int]*pendingLine
}

// apply replays a store or flush that lies within cache line l.
func (m image) apply(l int, e Event) {
	p := m.lines[e.file][l]
	if p == nil {
		p = &pendingLine{}
		m.lines[e.file][l] = p
	}
	if e.Kind != Flushed {
		p.stores = append(p.stores, e)
	}
	if e.Kind != Stored {
		p.flushed = len(p.stores)
	}
}

// fence makes all flushed and streamed stores durable. If the fence is omitted, later fences do not
// cover those stores either, because they might run on another CPU.
func (m image) fence(omitted bool) {
	for file, lines := range m.lines {
		for l, p := range lines {
			if !omitted {
				for _, s := range p.stores[:p.flushed] {
					copy(m.mems[file][s.off:], s.data)
				}
				p.stores = p.stores[p.flushed:]
			}
			p.flushed = 0
			if len(p.stores) == 0 {
				delete(lines, l)
			}
		}
	}
}

// survive copies to mem the stores that survive a crash: a prefix of p.stores, and a subset of the
// words of the next store.
func (p *pendingLine) survive(mem []byte, pick func(n int) int) {
	complete := pick(len(p.stores) + 1)
	for _, s := range p.stores[:complete] {
		copy(mem[s.off:], s.data)
	}
	if complete == len(p.stores) {
		return
	}
	s := p.stores[complete]
	for from := 0; from < len(s.data); {
		to := min(len(s.data), from+wordSize-(s.off+from)%wordSize)
		if pick(2) == 1 {
			copy(mem[s.off+from:], s.data[from:to])
		}
		from = to
	}
}

// eachLine splits e at cache line boundaries and calls fn with each line index and part.
func eachLine(e Event, fn func(l int, part Event)) {
	for from := 0; from < len(e.data); {
		at := e.off + from
		to := min(len(e.data), from+cacheLine-at%cacheLine)
		fn(at/cacheLine, Event{e.Kind, e.Name, e.file, at, e.data[from:to]})
		from = to
	}
}

// Choices explores the decisions that try makes by calling pick. It estimates the number of
// combinations from a first run. If the estimate is at most limit, it enumerates them, stopping
// after 8*limit further runs. Otherwise it makes random choices, for limit runs in total.
func Choices(limit int, rng *rand.Rand, try func(pick func(n int) int)) {
	var radix, digits []int
	run := func() {
		at := 0
		try(func(n int) int {
			at++
			if at > len(digits) {
				digits = append(digits, 0)
				radix = append(radix, n)
			}
			return digits[at-1]
		})
	}
	run()
	total := 1
	for _, n := range radix {
		total *= n
		if total > limit {
			break
		}
	}
	if total > limit {
		for range limit - 1 {
			try(rng.IntN)
		}
		return
	}
	for range 8 * limit {
		for len(digits) > 0 && digits[len(digits)-1] == radix[len(radix)-1]-1 {
			digits = digits[:len(digits)-1]
			radix = radix[:len(radix)-1]
		}
		if len(digits) == 0 {
			return
		}
		digits[len(digits)-1]++
		run()
	}
}

// Create implements Dir.
func (t *Traced) Create(name string, size int64) (File, error) {
	t.mu.Lock()
	if t.files[name] != nil {
		t.mu.Unlock()
		return nil, errs.New(errs.Exists, "create %s: already exists", name)
	}
	t.files[name] = &tracedFile{mem: make([]byte, size), initial: make([]byte, size)}
	t.mu.Unlock()
	return t.OpenWrite(name, size)
}

// Open implements Dir.
func (t *Traced) Open(name string) (File, error) { return t.open(name, 0, false) }

// OpenWrite implements Dir.
func (t *Traced) OpenWrite(name string, size int64) (File, error) { return t.open(name, size, true) }

func (t *Traced) open(name string, size int64, writable bool) (File, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.files[name]
	if f == nil {
		return nil, errs.New(errs.NotFound, "open %s: not found", name)
	}
	if more := size - int64(len(f.mem)); more > 0 {
		f.mem = append(f.mem, make([]byte, more)...)
		f.initial = append(f.initial, make([]byte, more)...)
	}
	mem := f.mem[:len(f.mem):len(f.mem)]
	return &daxFile{
		name: name, writable: writable, mem: mem, fl: tracer{t, name, f, mem},
		unmap: func([]byte) error { return nil },
	}, nil
}

// List implements Dir.
func (t *Traced) List() ([]Entry, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []Entry
	for _, name := range slices.Sorted(maps.Keys(t.files)) {
		all = append(all, Entry{Name: name, Size: int64(len(t.files[name].mem))})
	}
	return all, nil
}

// Remove implements Dir.
func (t *Traced) Remove(name string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.files[name] == nil {
		return errs.New(errs.NotFound, "remove %s: not found", name)
	}
	delete(t.files, name)
	return nil
}

// Rename implements Dir.
func (t *Traced) Rename(from, to string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.files[from]
	if f == nil {
		return errs.New(errs.NotFound, "rename %s: not found", from)
	}
	delete(t.files, from)
	t.files[to] = f
	return nil
}

// Sync implements Dir. It is a no-op.
func (t *Traced) Sync() error { return nil }

// String implements Dir.
func (t *Traced) String() string { return "traced" }
