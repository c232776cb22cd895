package group

import (
	"sync/atomic"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/ration"
	"dfs/shards"
	"dfs/shards/statemachine"
	"dfs/versionlog/record"
)

// The overhead of an operation is what the operation makes a replica store beyond what a quota or a
// history budget accounts for. Examples are the log record of a lock or of a failed operation, the
// data of a repeated write, and the old versions of a pin. A modified client could fill the disks
// with any of these, and stay within its quota.
//
// Each replica measures the overhead of a client's operation from the rows that the operation
// writes, so the rule needs no list of operations. The replica charges the client in three pools,
// whose charges fade with time. A gateway holds the client's operations back while any pool does
// not admit the client (GR9). Every member applies every operation, so a client gains nothing from
// another session or another gateway. A replica forgets the charges when it restarts.
//
// An honest client can have any amount of overhead too, for example if a program takes a lock in a
// loop. So the first defence is to give the space back: garbage collection drops the oldest records
// early (see statemachine.Wasteful). The pools cover what garbage collection cannot do.
const (
	// The pool pace limits the rate of all overhead, so that garbage collection can keep up. One
	// client gets 32 MiB at once, and 8 MiB a second, which are some 60,000 locks.
	paceLimit    = 64 << 20
	paceLifetime = 4 * time.Second

	// The pool lasting is for overhead that cannot be collected early: rows, and the records of a
	// group with a single replica, which needs all its records to rebuild its index. The pool is
	// this fraction of the smallest disk.
	lastingDivisor  = 16
	minLastingLimit = 32 << 20
	lastingLifetime = 7 * 24 * time.Hour

	// The pool reserve applies while a disk is full. Overhead then comes out of the space that
	// deletions need.
	reserveLimit    = 16 << 20
	reserveLifetime = time.Hour
)

const (
	// rowOverhead is about what the index stores for a version besides its key and its value.
	rowOverhead = 64
	// recordsPerRow is how many bytes of log record are free for each byte of accounted rows. So an
	// ordinary change of a file has no overhead.
	recordsPerRow = 2
)

// overhead keeps the charges of one replica. Only the event loop adds to them.
type overhead struct {
	engine *shards.Node // nil until NewReplica, so that a replay charges nobody
	meter  meter        // of the operation that is being applied
	total  atomic.Int64 // see Machine.Overhead

	pace, lasting, reserve ration.Pool[ids.NodeID]
}

// start begins to charge for the operations that an engine applies.
func (o *overhead) start(engine *shards.Node) {
	o.engine = engine
	o.pace.Lifetime = paceLifetime
	o.lasting.Lifetime = lastingLifetime
	o.reserve.Lifetime = reserveLifetime
}

// A meter is an index.Writer that adds up the bytes of the rows which one operation writes.
type meter struct {
	index.Writer
	sub        ids.Subgroup
	accountant statemachine.Accountant // nil if the application accounts for all versioned rows

	accounted, unaccounted int64 // versioned rows
	growth                 int64 // of unversioned rows; negative if they have shrunk
}

func (m *meter) addVersion(key, value []byte) {
	size := int64(len(key) + len(value) + rowOverhead)
	if m.accountant == nil || m.accountant.Accounts(m.sub, key) {
		m.accounted += size
	} else {
		m.unaccounted += size
	}
}

// removeUnversioned takes the present row of a key, if there is one, off the growth.
func (m *meter) removeUnversioned(key []byte) {
	if old, exists := m.Get(key); exists {
		m.growth -= int64(len(key) + len(old))
	}
}

func (m *meter) Put(key, value []byte) {
	m.addVersion(key, value)
	m.Writer.Put(key, value)
}

func (m *meter) Add(key, value []byte) {
	m.addVersion(key, value)
	m.Writer.Add(key, value)
}

func (m *meter) Delete(key []byte) {
	if _, exists := m.Get(key); exists {
		m.addVersion(key, nil)
	}
	m.Writer.Delete(key)
}

func (m *meter) PutUnversioned(key, value []byte) {
	m.removeUnversioned(key)
	m.growth += int64(len(key) + len(value))
	m.Writer.PutUnversioned(key, value)
}

func (m *meter) DeleteUnversioned(key []byte) {
	m.removeUnversioned(key)
	m.Writer.DeleteUnversioned(key)
}

// writer returns the writer for an operation of origin. The writer is metered if origin is a
// client.
func (m *Machine) writer(w index.Writer, sub ids.Subgroup, origin ids.NodeID) index.Writer {
	if !origin.IsClient() {
		return w
	}
	m.overhead.meter = meter{Writer: w, sub: sub, accountant: m.accountant}
	return &m.overhead.meter
}

// charge accounts for an operation that has been applied or skipped with the outcome kind. size is
// the length of the envelope, and data is the length of the operation's data, both in bytes.
func (m *Machine) charge(sub ids.Subgroup, e *Envelope, kind errs.Kind, size, data int) {
	o := &m.overhead
	used := o.meter
	o.meter = meter{}
	records := int64(record.HeaderSize + size)
	switch {
	case o.engine == nil:
		return
	case !e.Origin.IsClient():
		if m.messenger != nil && m.messenger.IsMessage(sub, e.Op) { // a node sends these for clients too
			o.total.Add(records)
		}
		return
	case kind == errs.Fenced || kind == errs.Duplicate || kind == errs.Moved || kind == errs.Canceled:
		used.unaccounted += rowOverhead // see skip
	}
	records = max(records-recordsPerRow*used.accounted, 0)
	rows := max(used.unaccounted-used.accounted, 0) + used.growth // a change of a file also updates counters
	var garbage int64
	if used.accounted == 0 {
		garbage = int64(data)
	}
	if records == 0 && rows == 0 && garbage == 0 {
		return
	}
	now := o.engine.Monotonic()
	o.total.Add(records + garbage)
	o.pace.Charge(e.Origin, records+garbage+max(rows, 0), now)
	o.lasting.Charge(e.Origin, rows, now)
	if o.engine.IsSole() {
		o.lasting.Charge(e.Origin, records, now)
	}
	if o.engine.Disks().HasSpace() {
		o.reserve.Clear()
	} else {
		o.reserve.Charge(e.Origin, records+rows, now)
	}
}

// Overhead implements statemachine.Wasteful.
func (m *Machine) Overhead() int64 { return m.overhead.total.Load() }

// Overhead is statemachine.Wasteful.Overhead for the replica.
func (r *Replica) Overhead() int64 { return r.machine.Overhead() }

// Overdrawn returns why a client must wait before it submits another operation, or "" if it need not (GR9).
// It does not block.
func (r *Replica) Overdrawn(client ids.NodeID) string {
	o := &r.machine.overhead
	disks := r.Engine.Disks()
	now := r.Engine.Monotonic()
	switch {
	case !o.lasting.Admits(client, r.lastingLimit(), now):
		return "they have used up its share of the disks"
	case !o.reserve.Admits(client, reserveLimit, now) && !disks.HasSpace():
		return "a disk is full"
	case !o.pace.Admits(client, paceLimit, now):
		return "they come too fast"
	}
	return ""
}

// ShouldDelay reports whether an operation of a client should wait briefly, so that the client does
// not become Overdrawn. It does not block.
//
// The pools lasting and reserve take hours to fade. A client that is Overdrawn in either pool
// cannot send its queued changes or return a lease. Another mount would then revoke the lease, and
// the changes would be lost. So the last part of a client's share is kept for those operations, and
// for unlocks and deletions, which are never delayed. A program that takes a lock in a loop is
// slowed down before it reaches that part.
func (r *Replica) ShouldDelay(client ids.NodeID, sub ids.Subgroup, op []byte) bool {
	o := &r.machine.overhead
	now := r.Engine.Monotonic()
	low := o.lasting.IsLow(client, r.lastingLimit(), now) ||
		o.reserve.IsLow(client, reserveLimit, now) && !r.Engine.Disks().HasSpace()
	return low && r.machine.Application.Optional(sub, op)
}

func (r *Replica) lastingLimit() int64 {
	return max(r.Engine.Disks().Capacity().Total/lastingDivisor, minLastingLimit)
}
