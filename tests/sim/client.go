package sim

import (
	"bytes"
	"context"
	"math/rand/v2"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards"
)

// client is an application that issues random requests one at a time. It dies with its node.
type client struct {
	m   *machine
	rng *rand.Rand
	own ids.Ino // a file that only this client uses
}

// ownFiles is the first inode number of the clients' private files.
const ownFiles = ids.Ino(1) << 40

// waiter is a condition that a client waits for, and its continuation.
type waiter struct {
	what  string
	since time.Duration
	ready func() bool
	then  func()
}

func newClient(m *machine, number int) *client {
	stream := uint64(m.id)<<40 | uint64(m.incarnation)<<8 | uint64(number)
	return &client{m: m, rng: rand.New(rand.NewPCG(m.w.seed, stream)), own: ownFiles + ids.Ino(stream)}
}

// scheduleNext schedules the client's next request after a think time.
func (c *client) scheduleNext() {
	incarnation := c.m.incarnation
	c.m.w.after(c.m.w.delays.think(c.rng), func() {
		switch {
		case c.m.incarnation != incarnation || c.m.node == nil || c.m.w.quiet:
		case c.m.w.now() < c.m.pausedUntil:
			c.scheduleNext()
		default:
			c.act()
		}
	})
}

// await calls then once ready returns true. The machine polls after each step.
func (m *machine) await(what string, ready func() bool, then func()) {
	if ready() {
		then()
		return
	}
	m.waiting = append(m.waiting, &waiter{what, m.w.now(), ready, then})
}

// poll runs the continuations of all waiters that are ready.
func (m *machine) poll() {
	all := m.waiting
	m.waiting = nil
	var done []*waiter
	for _, q := range all {
		if q.ready() {
			done = append(done, q)
		} else {
			m.waiting = append(m.waiting, q)
		}
	}
	for _, q := range done {
		q.then()
	}
}

func (c *client) act() {
	switch n := c.rng.IntN(100); {
	case n < 1:
		c.burst(c.rng.IntN(60))
	case n < 55:
		sub, op, data := c.operation()
		c.submit(sub, op, data, c.rng.IntN(2) == 0)
	case n < 75:
		c.readLatest()
	case n < 88:
		c.readHistorical()
	default:
		c.sync()
	}
}

// burst submits n operations back to back, which may fill the ring.
func (c *client) burst(n int) {
	if n == 0 {
		c.scheduleNext()
		return
	}
	sub, op, data := c.operation()
	c.send(sub, op, data, nil, func() { c.burst(n - 1) })
}

// submit submits an operation and schedules the next request: after the call completes if wait is
// set, and otherwise as soon as the node accepts it.
func (c *client) submit(sub ids.Subgroup, op, data []byte, wait bool) {
	if wait {
		c.send(sub, op, data, c.scheduleNext, nil)
	} else {
		c.send(sub, op, data, nil, c.scheduleNext)
	}
}

// send submits an operation once there is ring and disk space. It calls sent when the node accepts
// the operation, and done when the call completes. Either may be nil.
func (c *client) send(sub ids.Subgroup, op, data []byte, done, sent func()) {
	m := c.m
	call, err := m.node.Submit(context.Background(), sub, op, data, shards.SubmitOptions{NoWait: true})
	room := shards.RetryAfter(err)
	switch {
	case errs.KindOf(err) == errs.NoSpace && m.space().Full():
		m.await("space", m.node.Disks().HasSpace, func() { c.send(sub, op, data, done, sent) })
		return
	case err != nil && room == nil:
		m.w.fail("node %d rejected an operation: %v", m.id, err)
	case room != nil:
		closed := func() bool {
			select {
			case <-room:
				return true
			default:
				return false
			}
		}
		m.await("room", closed, func() { c.send(sub, op, data, done, sent) })
		return
	}
	m.counter++
	m.w.count.ops++
	id := opID{m.id, m.incarnation, m.counter}
	if data != nil {
		m.w.order.data[id] = bytes.Clone(data)
	}
	m.w.note(m.id, "submit", uint64(sub), m.counter)
	m.await("call", call.Ready, func() {
		c.finished(id, sub, op, call)
		if done != nil {
			done()
		}
	})
	m.wake()
	if sent != nil {
		sent()
	}
}

// finished checks the result of a completed call.
func (c *client) finished(id opID, sub ids.Subgroup, op []byte, call *shards.Call) {
	m := c.m
	r, err := call.Wait(context.Background())
	if err != nil {
		m.w.fail("the call of %v failed: %v", id, err)
	}
	m.w.count.calls++
	m.w.note(m.id, "over", id.counter, uint64(r.Timestamp))
	m.w.order.result(m, id, r.Kind, r.Body, r.Timestamp, r.Version)
	m.w.workload.moments = append(m.w.workload.moments, r.Timestamp)
	if sub != ids.Namespace || r.Kind != errs.OK {
		return
	}
	if o, err := namespace.Decode(op); err == nil {
		if _, ok := o.(namespace.Create); ok {
			if made, err := namespace.DecodeCreateResult(r.Body); err == nil {
				m.w.workload.created(made.Ino, made.Inode.Type())
			}
		}
	}
}

func (c *client) subgroup() ids.Subgroup { return ids.Subgroup(c.rng.IntN(dataShards + 1)) }

// readLatest issues a current read.
func (c *client) readLatest() {
	m, sub, floor, cuts := c.m, c.subgroup(), c.m.w.reads.seen, len(c.m.w.order.truncations)
	serving, acks := m.w.serving, m.cache.invalidations
	p, err := m.node.ReadLatestAsync(sub)
	if err != nil {
		m.w.fail("node %d rejected a read: %v", m.id, err)
	}
	if m.node.CanReadLatest(sub) && !p.Ready() {
		m.w.fail("W7: node %d reported that a read would not block, but it did", m.id)
	}
	m.w.note(m.id, "read", uint64(sub), uint64(floor))
	m.wake()
	m.await("read", p.Ready, func() {
		reader, err := p.Wait(context.Background())
		if err != nil {
			m.w.fail("a read at node %d failed: %v", m.id, err)
		}
		m.w.count.reads++
		m.w.order.served(m)
		m.w.reads.checkLatest(m, sub, reader, m.w.order.surviving(floor, cuts), serving, c.rng)
		m.cache.store(m, sub, acks)
		c.scheduleNext()
	})
}

// readHistorical reads at a timestamp that was read before, that is next to an operation's, or that
// is close to the current time and possibly in the future.
func (c *client) readHistorical() {
	m, sub := c.m, c.subgroup()
	var t hlc.Timestamp
	switch past := m.w.reads.answers; {
	case len(past) > 0 && c.rng.IntN(2) == 0:
		a := pick(c.rng, past...)
		sub, t = a.sub, a.at
	case m.pos > 0 && c.rng.IntN(3) > 0:
		e := &m.w.order.entries[c.rng.IntN(m.pos)]
		_, horizon := m.log.CompactionHorizon()
		if at, err := m.node.TimeOf(e.version); (err != nil || at != e.time) &&
			!(m.diskFaulty && errs.KindOf(err) == errs.IO) &&
			!(e.version <= horizon && errs.KindOf(err) == errs.Stale) &&
			!(m.hasCorruptMetadata() && errs.KindOf(err) == errs.Corrupt) {
			m.w.fail("W8: node %d: TimeOf(%v) = %d, %v; want %d", m.id, e.version, int64(at), err, int64(e.time))
		}
		t = e.time + hlc.Timestamp(c.rng.IntN(3)-1)
	default:
		t = m.physical() + hlc.Timestamp(c.rng.Int64N(int64(time.Second))) - hlc.Timestamp(900*time.Millisecond)
	}
	if m.w.workload.thins && c.rng.IntN(4) > 0 {
		t, _ = m.node.Retained().Resolve(t) // as a time-travel lookup does
	}
	c.readAt(sub, t)
}

func (c *client) readAt(sub ids.Subgroup, t hlc.Timestamp) {
	m := c.m
	p, err := m.node.ReadAtAsync(sub, t)
	m.w.note(m.id, "ask", uint64(sub), uint64(t))
	m.wake()
	if err != nil {
		m.w.reads.checkRejected(m, t, err)
		c.scheduleNext()
		return
	}
	m.await("past", p.Ready, func() {
		reader, err := p.Wait(context.Background())
		if err != nil {
			m.w.fail("historical read on node %d failed: %v", m.id, err)
		}
		m.w.count.historical++
		m.w.reads.checkAt(m, sub, reader, t, c.rng)
		c.scheduleNext()
	})
}

// sync makes every operation durable that this node has submitted or applied.
func (c *client) sync() {
	m, counter, pos := c.m, c.m.counter, c.m.pos
	p, err := m.node.SyncAsync()
	if err != nil {
		m.w.fail("node %d rejected a sync: %v", m.id, err)
	}
	m.w.note(m.id, "sync", counter, uint64(pos))
	m.wake()
	m.await("sync", p.Ready, func() {
		if _, err := p.Wait(context.Background()); err != nil {
			m.w.fail("a sync of node %d failed: %v", m.id, err)
		}
		m.w.count.syncs++
		m.w.reads.synced(m, counter, pos, c.rng)
		c.scheduleNext()
	})
}
