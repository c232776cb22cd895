package gateway

import (
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/wire"
)

const (
	// PushInterval is the least time between a response and an unsolicited one that is not urgent.
	PushInterval = 125 * time.Millisecond
	// maxTracked limits the keys that a session tracks. At the limit, the session forgets all keys
	// and the peer drops its cache.
	maxTracked = 1 << 18
	// maxChangeBytes limits the changes that wait for one response.
	maxChangeBytes = 512 << 10
)

// A tracker selects the changes that a remote session must report (RT4): changes to keys that the
// peer has read, and changes that the peer has made. A tracker is guarded by session.mu.
//
// The changes come from the replica's journal, a bounded list of recent changes that all sessions
// share. The tracker reads the journal only when its session responds or ticks, so the cost of
// applying an operation does not grow with the number of sessions.
type tracker struct {
	replica *group.Replica
	origin  ids.NodeID
	guard   Guard // may be nil
	close   func()

	keys    map[uint64]struct{}
	cursor  hlc.Timestamp // the journal has been examined up to here
	changes []group.Change
	bytes   int
	reset   bool // changes were lost
	urgent  bool // another router waits for the peer's reaction to a queued change

	format   dataformat.Format // of the peer's latest request
	eager    bool              // the peer is waiting for a change
	sentAt   time.Duration     // of the last response
	reported ids.Version       // highest version in a response
	durable  ids.Version       // as of the last response
	slowed   bool              // as of the last response
	full     bool              // as of the last response
}

func newTracker(replica *group.Replica, origin ids.NodeID, guard Guard) *tracker {
	return &tracker{
		replica: replica, origin: origin, guard: guard, close: replica.Journal().Retain(),
		keys: map[uint64]struct{}{}, cursor: replica.Engine.Progress().Time,
	}
}

// collect queues the relevant changes that have been applied since the last call.
func (t *tracker) collect() {
	applied := t.replica.Engine.Progress().Time
	if applied <= t.cursor {
		return
	}
	changes, complete := t.replica.Journal().After(t.cursor)
	t.cursor = applied
	if !complete {
		t.startOver()
		return
	}
	for _, c := range changes {
		if c.At > applied {
			break
		}
		if c.Op == nil || c.Origin == t.origin || slices.ContainsFunc(c.Keys, t.tracks) {
			t.urgent = t.urgent || c.Origin != t.origin && IsUrgent(t.replica, c.Sub, c.Op)
			t.queue(c, t.echo(c))
		}
	}
}

func (t *tracker) tracks(hash uint64) bool {
	_, ok := t.keys[hash]
	return ok
}

// maxEchoedRows keeps an operation on many files, such as a batch of access times, from filling a response.
const maxEchoedRows = 1536

// echo returns the new rows of a change that the peer is to cache without a read.
//
// The peer gets all rows of its own changes. echo also tracks those rows. Otherwise they would stay
// in the peer's cache after another mount has changed them.
func (t *tracker) echo(c group.Change) []group.Row {
	if len(c.Rows) > maxEchoedRows {
		return nil
	}
	if c.Origin != t.origin {
		return t.trackedRows(c)
	}
	if len(t.keys) >= maxTracked {
		t.startOver()
	}
	for _, row := range c.Rows {
		t.keys[group.Hash(c.Sub, row.Key)] = struct{}{}
	}
	return c.Rows
}

// trackedRows returns the last value that a change has written to each tracked key. Two mounts that
// work in one directory keep changing its inode, and each would otherwise read the inode again after
// every call of the other.
//
// The rows of families are left out. The peer updates a cached family with the rows of a change, so
// it must get either all rows of the family or none.
func (t *tracker) trackedRows(c group.Change) (rows []group.Row) {
	seen := map[string]bool{}
	for _, row := range slices.Backward(c.Rows) {
		if index.Family(row.Key) == nil && t.tracks(group.Hash(c.Sub, row.Key)) && !seen[string(row.Key)] {
			seen[string(row.Key)] = true
			rows = append(rows, row)
		}
	}
	return rows
}

// queue adds a change to the next response, with the rows that the peer is to cache.
func (t *tracker) queue(c group.Change, rows []group.Row) {
	c.Rows = rows
	if c.Op != nil && !t.knows(c) { // before redact, which may put an older operation in its place
		c.Op = nil
		c.Rows = nil
		c.Origin = 0
	}
	if t.guard != nil && c.Op != nil && c.Origin != t.origin {
		c.Op, c.Rows = t.redact(c)
		if c.Op == nil {
			c.Origin = 0
		}
	}
	c.Keys = slices.DeleteFunc(slices.Clone(c.Keys), func(hash uint64) bool { return !t.tracks(hash) })
	t.changes = append(t.changes, c)
	t.bytes += 32 + len(c.Op) + 10*len(c.Keys)
	for _, row := range c.Rows {
		t.bytes += wire.RowSize(row)
	}
	if t.bytes > maxChangeBytes {
		t.startOver()
	}
}

// redact returns what a client may see of the operation and the rows of another origin's change.
func (t *tracker) redact(c group.Change) (op []byte, rows []group.Row) {
	if !t.replica.Acquire() {
		return nil, nil
	}
	defer t.replica.Release()
	change := Change{
		Sub: c.Sub, Op: c.Op, Rows: t.replica.Index.At(c.Sub, hlc.Latest),
		Tracked: func(key []byte) bool { return t.tracks(group.Hash(c.Sub, key)) },
	}
	return t.guard.Redact(change), t.guard.Readable(change, c.Rows)
}

// startOver makes the peer drop all that it has cached.
func (t *tracker) startOver() {
	t.keys = map[uint64]struct{}{}
	t.changes = nil
	t.bytes = 0
	t.reset = true
}

// track starts to report the changes to a key that was read at the timestamp at. It returns whether
// the key is known to be unchanged since then. Only then may the peer cache the row.
//
// Suppose that a reader with a snapshot at time 10 gets a key that has changed at 12, and collect
// has already reached 15. collect will never report that change, so the old row would stay cached.
// track therefore searches the journal from at, and queues such changes itself.
func (t *tracker) track(hash uint64, at hlc.Timestamp) (unchanged bool) {
	changes, complete := t.replica.Journal().After(at)
	if !complete || len(t.keys) >= maxTracked {
		t.startOver()
	}
	t.keys[hash] = struct{}{}
	unchanged = complete
	for _, c := range changes {
		if slices.Contains(c.Keys, hash) || c.Op == nil {
			unchanged = false
			if c.At <= t.cursor { // collect may have skipped this change
				t.queue(c, nil) // without c.Rows, which later changes may have replaced
			}
		}
	}
	return unchanged && t.tracks(hash)
}

// attach adds the queued changes to p, the response to q. q may be nil.
func (t *tracker) attach(q *wire.Request, p *wire.Response, now time.Duration) {
	t.collect()
	if q != nil && q.Verb == wire.VerbGet && q.Flags&wire.FlagTracked != 0 && p.Kind == errs.OK {
		p.Cacheable = t.track(group.Hash(q.Sub, q.Key), p.At)
	}
	for i, f := range p.Fetched {
		if !t.track(group.Hash(q.Spans[i].Sub, q.Spans[i].Key), f.At) {
			p.Fetched[i] = wire.Fetched{}
		}
	}
	// A startOver in the loop above forgets the keys of the earlier spans. The peer must not cache
	// rows whose changes nobody would report.
	if t.reset {
		clear(p.Fetched)
	}
	p.Changes = t.changes
	p.Reset = t.reset
	t.changes = nil
	t.bytes = 0
	t.reset = false
	t.urgent = false
	t.sentAt = now
	t.reported = max(t.reported, p.Version)
	t.durable = p.Durable
	t.full = p.Full
	t.slowed = p.Slowed
}

// due reports whether the session should send a response that the peer has not asked for. Such a
// response carries changes, or says that the group's disk space or throttle has changed. It also
// tells the peer that the versions which the peer has seen are now durable. The peer's lanes can
// then turn to another group without a sync.
func (t *tracker) due(now time.Duration) bool {
	t.collect()
	engine := t.replica.Engine
	changed := t.reset || len(t.changes) > 0
	if changed && (t.eager || t.urgent || t.bytes > maxChangeBytes/4) || t.full == engine.Disks().HasSpace() {
		return true
	}
	if slowed, _ := t.replica.Throttled(); t.slowed && !slowed {
		return true
	}
	settled := t.reported > t.durable && engine.Progress().Durable >= t.reported
	return (changed || settled) && now-t.sentAt >= PushInterval
}

// knows reports whether the format of the peer has the operation of c (RT13). If not, the peer must assume
// that anything in the subgroup has changed. A client of an earlier release could not decode the operation,
// and would keep the pages and names that the operation has changed. Nor may the client get the operation's rows.
func (t *tracker) knows(c group.Change) bool {
	return t.format >= t.replica.Format() || t.replica.Application().Validate(t.format, c.Sub, c.Op) == nil
}
