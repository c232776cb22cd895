package hub

import (
	"bytes"
	"slices"
	"sort"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
	"dfs/shards"
	"dfs/shards/group"
)

// The limits of the tails (HB4), in the unit of streams.Entry.Size.
const (
	persistentBytes = 8 << 20
	totalBytes      = 4 * session.VolatileBytes
)

// A tail that is not used for this long is released, within another persistentIdle.
const (
	volatileIdle   = time.Minute
	persistentIdle = 10 * time.Second
)

// tails holds the last entries of the streams. It is guarded by Hub.mu.
type tails struct {
	all   map[streams.ID]*tail
	bytes int
}

// A tail holds entries of one stream in the order of their times. It has gaps where the node was no
// replica or was out of the view.
type tail struct {
	entries  []buffered
	bytes    int
	volatile bool
	used     time.Duration // by Scheduler.Now
	changed  tasks.Signal
}

// A buffered is an entry in a tail.
type buffered struct {
	streams.Entry
	source  *group.Replica // that delivered it; nil if that has stopped, and the entry was durable
	version ids.Version    // in the group of source
}

func (b *buffered) durable() bool {
	return b.source == nil || b.version <= b.source.Engine.Progress().Durable
}

// valid reports whether the entry is certain to be in the stream (HB4). A replica without a lease
// may be cut off from a group that has lost the entry.
func (b *buffered) valid() bool { return b.durable() || b.source.Engine.ReadLeaseRemaining() > 0 }

func newTails() tails { return tails{all: map[streams.ID]*tail{}} }

// after returns the entries that follow a position. The caller vouches for those from trusted.
// withheld means that the next one is here, but is not valid now.
func (t *tail) after(position streams.Position, trusted *group.Replica) (_ []streams.Entry, withheld bool) {
	p := page{end: position}
	i := sort.Search(len(t.entries), func(i int) bool { return t.entries[i].Time > position.Time })
	for ; i < len(t.entries); i++ {
		b := &t.entries[i]
		if b.source != trusted && !b.valid() {
			return p.entries, b.Prev == p.end
		}
		if !p.add(&b.Entry, b.Size()) {
			break
		}
	}
	return p.entries, false
}

// add appends an entry to t, and discards the oldest ones beyond the limits.
func (ts *tails) add(t *tail, b buffered) {
	if n := len(t.entries); n > 0 && t.entries[n-1].Time >= b.Time { // from a replica that is catching up
		return
	}
	t.entries = append(t.entries, b)
	t.bytes += b.Size()
	ts.bytes += b.Size()
	if t.volatile {
		ts.shorten(t, session.VolatileBytes)
	} else {
		ts.shorten(t, persistentBytes)
	}
	for ts.bytes > totalBytes {
		longest := ts.longest()
		ts.shorten(longest, longest.bytes*7/8)
	}
}

// longest returns the tail with the most bytes.
func (ts *tails) longest() (longest *tail) {
	for _, t := range ts.all { // in any order: a tie goes to the older entry
		if len(t.entries) > 0 && (longest == nil || t.bytes > longest.bytes ||
			t.bytes == longest.bytes && t.entries[0].Time < longest.entries[0].Time) {
			longest = t
		}
	}
	return longest
}

// shorten discards the oldest entries of t until it has at most limit bytes.
func (ts *tails) shorten(t *tail, limit int) {
	for t.bytes > limit {
		size := t.entries[0].Size()
		t.entries[0] = buffered{}
		t.entries = t.entries[1:]
		t.bytes -= size
		ts.bytes -= size
	}
}

// remove releases the tail of a stream, and wakes its readers.
func (ts *tails) remove(id streams.ID) {
	if t := ts.all[id]; t != nil {
		ts.bytes -= t.bytes
		t.changed.Broadcast()
		delete(ts.all, id)
	}
}

// forget discards the entries of a stopped replica that its group may lose (HB4), and all
// persistent ones: this node will not hear when they are trimmed.
func (ts *tails) forget(r *group.Replica) {
	for _, t := range ts.all { // in any order: each changes on its own
		t.entries = slices.DeleteFunc(t.entries, func(b buffered) bool {
			discard := b.source == r && (!t.volatile || !b.durable())
			if discard {
				t.bytes -= b.Size()
				ts.bytes -= b.Size()
			}
			return discard
		})
		for i := range t.entries {
			if t.entries[i].source == r {
				t.entries[i].source = nil
			}
		}
	}
}

// tailLocked returns the tail of a stream, which it creates if necessary.
func (h *Hub) tailLocked(id streams.ID) *tail {
	t := h.tails.all[id]
	if t == nil {
		t = &tail{used: h.sched.Now()}
		h.tails.all[id] = t
	}
	if !h.expiring {
		h.expiring = true
		h.sched.Go(h.expireTails)
	}
	return t
}

// expireTails releases the idle tails, until there are none.
func (h *Hub) expireTails() {
	for more := true; more && h.sched.Sleep(h.ctx, persistentIdle) == nil; {
		h.mu.Lock()
		h.tails.expire(h.sched.Now())
		more = len(h.tails.all) > 0
		h.expiring = more
		h.mu.Unlock()
	}
}

func (ts *tails) expire(now time.Duration) {
	for id, t := range ts.all { // in any order: each expires on its own
		if idle := now - t.used; idle >= volatileIdle || idle >= persistentIdle && !t.volatile {
			ts.remove(id)
		}
	}
}

// watch is tail.after for a reader. If there are no entries, it returns a channel that is closed
// when the stream changes or moves.
func (h *Hub) watch(id streams.ID, after streams.Position, trusted *group.Replica) ([]streams.Entry, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	t := h.tailLocked(id)
	entries, _ := t.after(after, trusted)
	if len(entries) > 0 || !t.volatile {
		t.used = h.sched.Now()
	}
	if len(entries) > 0 {
		return entries, nil
	}
	return nil, t.changed.Next()
}

// deliver passes an applied operation to the tail of its stream. It runs on the event loop.
func (h *Hub) deliver(r *group.Replica, d *shards.Delivery) {
	op, _ := streams.DecodeOp(d.Op)
	result, _ := streams.DecodeResult(bytes.Clone(d.Body)) // an operation that the engine skips has none
	e, appended := streams.Delivered(&op, &result, nil)
	volatile := op.Volatile
	if op.Code != streams.Append {
		state, _ := streams.GetState(r.Index.At(d.Sub, hlc.Latest), op.Stream)
		volatile = state.Volatile
	}
	h.mu.Lock()
	watched := h.tails.all[op.Stream] != nil
	if op.Code == streams.Delete || op.Code == streams.Trim && !volatile {
		h.tails.remove(op.Stream)
	}
	h.mu.Unlock()
	if op.Code == streams.Join {
		h.sweepIfDead(op.Member)
	}
	if !appended || !volatile && !watched {
		return
	}
	complete := e.IsView()
	if !complete {
		e.Data, complete = d.Data()
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	t := h.tailLocked(op.Stream)
	t.volatile = volatile
	if volatile {
		t.used = h.sched.Now()
	}
	if complete {
		h.tails.add(t, buffered{Entry: e, source: r, version: d.Version})
	}
	t.changed.Broadcast()
}

// onMoved wakes the readers of a subgroup that a local replica has gained or lost. It runs on the
// event loop.
func (h *Hub) onMoved(sub ids.Subgroup) {
	h.mu.Lock()
	for id, t := range h.tails.all { // in any order: each changes on its own
		switch {
		case h.subgroup(id) != sub:
		case t.volatile:
			t.changed.Broadcast()
		default:
			h.tails.remove(id)
		}
	}
	h.mu.Unlock()
	h.requestSweep()
}
