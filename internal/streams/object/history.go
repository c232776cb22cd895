package object

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sort"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// rebuild returns the state within a limit, which must lie at or before head. It continues from m if
// that is not nil and is the best start.
func (r *replica) rebuild(
	ctx context.Context, s session.Session, m *machine, l limit, head streams.Position,
) (_ *machine, err error) {
	for {
		if m, err = r.base(ctx, s, m, l); err != nil {
			return nil, err
		}
		var p *panicError
		if err = r.replay(ctx, s, m, l, head); err == nil {
			return m, nil
		} else if !errors.As(err, &p) {
			return nil, err
		}
		r.panics.add(p)
		m = nil
	}
}

func (r *replica) replay(ctx context.Context, s session.Session, m *machine, l limit, head streams.Position) error {
	var discarded []byte
	for m.at.Time < head.Time && m.version < l.version {
		entries, err := r.entriesAfter(ctx, s, m.at)
		if err != nil {
			return err
		}
		for i := range entries {
			e := &entries[i]
			if e.Time > l.time || m.version >= l.version {
				return nil
			}
			if discarded, err = m.execute(e, l.version, r.panics.lookup(e.Time), discarded[:0]); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *replica) entriesAfter(ctx context.Context, s session.Session, at streams.Position) ([]streams.Entry, error) {
	if !r.object.spec.Volatile {
		return s.Read(ctx, r.shard.id, at, true)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if entries := r.memory.after(at); len(entries) > 0 && entries[0].Prev == at {
		return entries, nil
	}
	return nil, errs.New(errs.Stale, "the history of shard %d is no longer in memory", r.shard.index)
}

// base returns the latest state within a limit that takes no replay: a snapshot, the initial state,
// or m, which may be nil. It fails with errs.Stale if the history begins after the limit.
func (r *replica) base(ctx context.Context, s session.Session, m *machine, l limit) (*machine, error) {
	if m != nil && !l.includes(streams.Position{Version: m.version, Time: m.time}) {
		m = nil
	}
	if r.object.spec.Volatile {
		return r.baseInMemory(m, l)
	}
	state, err := s.State(ctx, r.shard.id)
	if err != nil {
		return nil, err
	}
	i := sort.Search(len(state.Snapshots), func(i int) bool { return !l.includes(state.Snapshots[i].Position) }) - 1
	switch {
	case i < 0 && state.Start.Version > 0:
		return nil, r.errTrimmed(state.Start)
	case m != nil && (i < 0 || m.at.Time >= state.Snapshots[i].Time):
		return m, nil
	case i < 0:
		return r.initial(state.Start), nil
	}
	sections := client.ReadSnapshot(ctx, s, r.shard.id, state.Snapshots[i])
	m, err = restore(r.object.typ, r.shard.index, sections, state.Snapshots[i].Position)
	return m, cmp.Or(sections.Err(), err)
}

func (r *replica) baseInMemory(m *machine, l limit) (*machine, error) {
	r.mu.Lock()
	all := r.memory.checkpoints
	r.mu.Unlock()
	i := sort.Search(len(all), func(i int) bool { return !l.includes(all[i].at) }) - 1
	switch {
	case len(all) == 0:
		return nil, errs.New(errs.Stale, "shard %d has no history in memory", r.shard.index)
	case i < 0 && all[0].beginning:
		return r.initial(all[0].at), nil
	case i < 0:
		return nil, r.errTrimmed(all[0].at)
	case m != nil && m.at.Time >= all[i].at.Time:
		return m, nil
	case all[i].initial:
		return r.initial(all[i].at), nil
	}
	return restore(r.object.typ, r.shard.index, bytes.NewReader(all[i].data), all[i].at)
}

func (r *replica) errTrimmed(start streams.Position) error {
	return errs.New(errs.Stale, "the history of shard %d begins with version %d at %s",
		r.shard.index, start.Version, time.Unix(0, int64(start.Time)).UTC().Format(time.RFC3339Nano))
}

// A checkpoint is a snapshot in memory.
type checkpoint struct {
	at        streams.Position
	data      []byte
	initial   bool // it is the initial state, and has no data
	beginning bool // the shard has had no other state before
}

// memoryHistory is what a replica keeps of a volatile shard's past. Elements are never modified, so
// a reader may keep the slices.
type memoryHistory struct {
	checkpoints []checkpoint    // oldest first
	entries     []streams.Entry // all after the first checkpoint
	bytes       int64           // of the entries
	recent      int64           // of those after the last checkpoint
}

func (h *memoryHistory) add(e *streams.Entry) {
	if len(h.checkpoints) > 0 {
		h.entries = append(h.entries, *e)
		h.bytes += int64(e.Size())
		h.recent += int64(e.Size())
	}
}

// after returns the entries after a position's time.
func (h *memoryHistory) after(at streams.Position) []streams.Entry {
	return h.entries[sort.Search(len(h.entries), func(i int) bool { return h.entries[i].Time > at.Time }):]
}

// checkpoint adds c, and drops the oldest history while all of it exceeds keep bytes. The previous
// checkpoint stays in any case.
func (h *memoryHistory) checkpoint(c checkpoint, keep int64) {
	h.checkpoints = append(h.checkpoints, c)
	h.recent = sizeOf(h.after(c.at))
	stored := int64(0)
	for _, c := range h.checkpoints {
		stored += int64(len(c.data))
	}
	for len(h.checkpoints) > 2 && h.bytes+stored > keep {
		stored -= int64(len(h.checkpoints[0].data))
		h.checkpoints = slices.Clone(h.checkpoints[1:])
		h.entries = slices.Clone(h.after(h.checkpoints[0].at))
		h.bytes = sizeOf(h.entries)
	}
}

func sizeOf(entries []streams.Entry) (size int64) {
	for i := range entries {
		size += int64(entries[i].Size())
	}
	return size
}

// past holds the state that the last historical query, or slow snapshot or digest, has used. These
// take turns, which bounds their memory, and makes a series of them at ascending times replay each
// entry once.
type past struct {
	mu       sync.Mutex
	released tasks.Signal
	busy     bool
	invalid  bool // the holder must not put its machine back
	machine  *machine
	used     time.Duration
}

func (p *past) acquire(ctx context.Context, sched *tasks.Scheduler) (*machine, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := sched.Until(ctx, &p.mu, &p.released, func() bool { return !p.busy }); err != nil {
		return nil, err
	}
	m := p.machine
	p.busy = true
	p.invalid = false
	p.machine = nil
	return m, nil
}

func (p *past) release(m *machine, now time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.busy = false
	p.used = now
	if !p.invalid {
		p.machine = m
	}
	p.released.Broadcast()
}

func (p *past) invalidate() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.machine = nil
	p.invalid = true
}

// expire drops the state if it was last used before a time.
func (p *past) expire(before time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.used < before {
		p.machine = nil
	}
}

// A replica keeps the replies of the last minute within a size. The newest stay in any case.
const (
	replyLifetime = time.Minute
	replyBytes    = 32 << 20
	replyOverhead = 64
)

// replyCache holds the encoded replies of recent batches, oldest first.
type replyCache struct {
	batches []cachedReplies
	bytes   int
}

type cachedReplies struct {
	at    streams.Position
	data  []byte
	added time.Duration
}

func (c *replyCache) add(at streams.Position, data []byte, now time.Duration) {
	c.batches = append(c.batches, cachedReplies{at, data, now})
	c.bytes = c.bytes + len(data) + replyOverhead
	c.expire(now)
}

func (c *replyCache) expire(now time.Duration) {
	for len(c.batches) > 0 &&
		(c.bytes > replyBytes && len(c.batches) > streams.Window || now-c.batches[0].added > replyLifetime) {
		c.bytes -= len(c.batches[0].data) + replyOverhead
		c.batches[0] = cachedReplies{}
		c.batches = c.batches[1:]
	}
}

func (c *replyCache) get(at streams.Position) ([]byte, bool) {
	i, ok := slices.BinarySearchFunc(c.batches, at.Time, func(b cachedReplies, t hlc.Timestamp) int {
		return cmp.Compare(b.at.Time, t)
	})
	if !ok || c.batches[i].at != at {
		return nil, false
	}
	return c.batches[i].data, true
}
