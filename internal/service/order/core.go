package order

import (
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
)

// Steps collects the input of a server. Times are in Unix nanoseconds.
type Steps interface {
	Step(time int64, calls int) // begins a step, which has the events that follow
	Open(conn, credit uint64)
	Data(conn uint64, p []byte)
	Credit(conn, credit uint64)
	Close(conn uint64)
	Reset(conn uint64)
	Interrupt(time int64) // a step that ends the requests on which the server is still working
}

// The time slice of a step is the number of calls that each thread of the server may make in it. The
// default is enough for a query of about a thousand rows, and short even if each call is slow. A Tick
// can allow more, because its sender has seen how long the calls take.
const defaultCalls, MaxCalls = 1 << 15, 1 << 20

// Config is equal at all copies.
type Config struct {
	Saves bool            // the server has a digest of its state, and can save and restore that
	Skip  []hlc.Timestamp // entries that are not executed, because they kill the server
}

// An Effect is what the caller of Apply must do before it applies the next entry.
type Effect byte

// The effects.
const (
	None     Effect = iota
	Checked         // run the steps, begin the digest if WantsDigest, and call NewReport
	Diverged        // this copy differs from the others (OR4)
	Replaced        // the log up to LastCheckpoint can be trimmed
	Paused          // run the steps, and close the clients up to LastOpened; the Saver stores a snapshot
	Resumed         // start a server from the snapshot at PausedAt with Seed, before running the steps
	Aborted         // continue with the old server, and ignore any snapshot at PausedAt
)

// timerGap is the time after which a server gets a step for its timers before it gets input. Some
// servers read the clock only in a timer, and would serve items that have expired.
const timerGap = hlc.Timestamp(10 * time.Millisecond)

// A Core is one copy's interpretation of a stream.
type Core struct {
	cfg   Config
	steps Steps
	self  streams.MemberID
	at    streams.Position // of the last entry

	header     Header
	pausedAt   streams.Position // where the last pause began
	held       []Message        // input that arrived in the pause
	seed       [32]byte
	checkpoint streams.Position // of the last one that was stored

	ownSlot    uint64
	lastOpened uint64
	ownInputs  uint64

	round round
	own   judgment
	sums  sums
	usage usage
}

// New returns a core at the position of a snapshot. The beginning of a stream is a pause with the
// zero Header.
func New(cfg Config, steps Steps, at streams.Position, h Header) *Core {
	c := &Core{cfg: cfg, steps: steps, at: at, header: h, usage: usage{heard: at.Time}}
	if h.Running {
		c.round = round{version: at.Version, digest: true, waiting: slices.Clone(h.Ready)}
		c.usage = usage{dirty: true, active: at.Time, checked: at.Time, digested: at.Time, attempted: at.Time}
	} else {
		c.pausedAt = at
		c.header.phase = at
	}
	if h.open == nil {
		c.header.slots = map[streams.MemberID]uint64{}
		c.header.open = map[uint64]bool{}
	}
	return c
}

// SetSelf names this copy, which must not be ready under that name yet.
func (c *Core) SetSelf(self streams.MemberID) {
	c.self = self
	c.ownSlot = 0
}

// Position returns the position of the last entry that was applied.
func (c *Core) Position() streams.Position { return c.at }

// Header returns the current header. The caller must not modify it.
func (c *Core) Header() *Header { return &c.header }

// Paused reports whether the service is between two epochs.
func (c *Core) Paused() bool { return !c.header.Running }

// PausedAt returns the position at which the last pause began.
func (c *Core) PausedAt() streams.Position { return c.pausedAt }

// LastCheckpoint returns the position of the last checkpoint that a copy has announced.
func (c *Core) LastCheckpoint() streams.Position { return c.checkpoint }

// Seed returns the seed of the epoch.
func (c *Core) Seed() [32]byte { return c.seed }

// Dirty reports whether clients have done anything in this epoch.
func (c *Core) Dirty() bool { return c.usage.dirty }

// LastOpened returns the last connection of this copy that the server has been given.
func (c *Core) LastOpened() uint64 { return c.lastOpened }

// OwnInputs counts the Inputs of this copy that have become steps.
func (c *Core) OwnInputs() uint64 { return c.ownInputs }

// Apply interprets the next entry, which must remain unchanged afterwards.
func (c *Core) Apply(e *streams.Entry) Effect {
	c.at = e.Position
	c.usage.replay += int64(e.Size())
	if c.skips() && !c.Paused() { // the culprit may be an earlier request, in one of its time slices
		c.steps.Interrupt(int64(e.Time))
	}
	if e.IsView() {
		return c.view(e.Members.Ready())
	}
	if m, ok := DecodeEntry(e); ok {
		return c.message(&m)
	}
	return None // OR5
}

func (c *Core) message(m *Message) Effect {
	switch {
	case m.Kind == Request && m.Restart:
		c.usage.restart = true
	case m.Kind == Request:
		c.usage.requested = true
	case !c.isReady(m.From): // OR2
	case c.Paused():
		return c.messageInPause(m)
	case c.skips():
		c.skip(m)
	case m.Kind == Input:
		c.input(m)
	case m.Kind == Tick:
		c.stepFor(max(m.Calls, defaultCalls))
	case m.Kind == Stored && m.At.Time > max(c.checkpoint.Time, c.pausedAt.Time) && m.At.Time < c.at.Time:
		c.checkpoint = m.At
		c.usage.snapshot = m.Size
		c.usage.attempts = 0
		return Replaced
	case m.Kind == Check && m.Ref == c.round.version:
		return c.check(m)
	case m.Kind == Report && m.Ref == c.round.version:
		return c.report(m)
	case m.Kind == Mark && m.Ref == c.header.phase.Version && c.cfg.Saves:
		return c.pause(m.From)
	}
	return None
}

func (c *Core) messageInPause(m *Message) Effect {
	first := c.header.Epoch == 0
	saver := m.From == c.header.Saver
	switch {
	case m.Kind == Input:
		c.held = append(c.held, *m)
	case m.Kind == Tick && saver:
		c.usage.heard = c.at.Time
	case m.Ref != c.header.phase.Version:
	case m.Kind == Resume && (first || saver):
		return c.resume(m)
	case m.Kind == Abort && !first:
		return c.abort()
	}
	return None
}

func (c *Core) isReady(m streams.MemberID) bool { return slices.Contains(c.header.Ready, m) }

func (c *Core) view(ready []streams.MemberID) Effect {
	c.header.Ready = ready
	lost := map[uint64]bool{}
	for member, slot := range c.header.slots { // in any order
		if !c.isReady(member) {
			lost[slot] = true
			delete(c.header.slots, member)
		}
	}
	c.closeAll(func(conn uint64) bool { return lost[conn>>connBits] })
	c.held = slices.DeleteFunc(c.held, func(m Message) bool { return !c.isReady(m.From) })
	switch {
	case !c.Paused():
		return c.tally()
	case c.header.Epoch > 0 && !c.isReady(c.header.Saver):
		return c.abort()
	}
	return None
}

func (c *Core) step() { c.stepFor(defaultCalls) }

func (c *Core) stepFor(calls int) {
	c.steps.Step(int64(c.at.Time), calls)
	c.header.stepped = c.at.Time
}

// closeAll closes the connections that match in one step, if there are any.
func (c *Core) closeAll(match func(conn uint64) bool) {
	conns := slices.DeleteFunc(slices.Sorted(maps.Keys(c.header.open)), func(conn uint64) bool { return !match(conn) })
	if len(conns) > 0 {
		c.step()
	}
	for _, conn := range conns {
		c.steps.Reset(conn)
		delete(c.header.open, conn)
	}
}

func (c *Core) input(m *Message) {
	slot := c.slot(m.From)
	own := m.From == c.self
	if own {
		c.ownSlot = slot
		c.ownInputs++
	}
	if c.at.Time-c.header.stepped > timerGap {
		c.step()
	}
	c.step()
	if len(m.Events) > 0 {
		c.usage.dirty = true
		c.usage.unchecked = true
		c.usage.undigested = true
		c.usage.active = c.at.Time
	}
	for e := range Events(m.Events) {
		switch conn := slot<<connBits | e.Conn; {
		case e.Action == Open && !c.header.open[conn]:
			c.header.open[conn] = true
			c.steps.Open(conn, e.Bytes)
			if own {
				c.lastOpened = e.Conn
			}
		case !c.header.open[conn]: // a Mark has closed it
		case e.Action == Data:
			c.steps.Data(conn, e.Data)
		case e.Action == Credit:
			c.steps.Credit(conn, e.Bytes)
		case e.Action == Close:
			c.steps.Close(conn)
		case e.Action == Reset:
			delete(c.header.open, conn)
			c.steps.Reset(conn)
		}
	}
}

// slot returns the slot of a member, which it keeps for as long as it is ready in this epoch.
func (c *Core) slot(m streams.MemberID) uint64 {
	if c.header.slots[m] == 0 {
		c.header.lastSlot++
		c.header.slots[m] = c.header.lastSlot
	}
	return c.header.slots[m]
}

func (c *Core) skips() bool { return slices.Contains(c.cfg.Skip, c.at.Time) }

// skip discards a message. It closes the connections that lose bytes by that, because their later
// bytes would be misread.
func (c *Core) skip(m *Message) {
	broken := map[uint64]bool{}
	for e := range Events(m.Events) {
		broken[c.slot(m.From)<<connBits|e.Conn] = true
	}
	c.closeAll(func(conn uint64) bool { return broken[conn] })
}

// Output accounts for output of the server. If the connection belongs to this copy, it returns the
// copy's number for it, and otherwise 0.
func (c *Core) Output(conn uint64, data []byte) uint64 {
	c.sums.add(conn, data)
	c.usage.active = c.at.Time
	if conn>>connBits != c.ownSlot {
		return 0
	}
	return conn & (1<<connBits - 1)
}

func (c *Core) pause(saver streams.MemberID) Effect {
	c.closeAll(func(uint64) bool { return true })
	c.header.Saver = saver
	c.header.Running = false
	c.pausedAt = c.at
	c.header.phase = c.at
	c.round = round{version: c.at.Version}
	c.usage.heard = c.at.Time
	c.usage.restart = false
	return Paused
}

// resume resets all that a core which began in this pause does not know (OR1).
func (c *Core) resume(m *Message) Effect {
	c.header.Epoch++
	if m.Restart {
		c.header.Conflict = Conflict{}
	}
	clear(c.header.slots)
	c.seed = m.Seed
	c.header.lastSlot = 0
	c.ownSlot = 0
	c.header.stepped = c.at.Time
	c.round = round{version: c.at.Version}
	c.own = judgment{}
	c.sums = sums{}
	c.usage = usage{snapshot: m.Size, active: c.at.Time, checked: c.at.Time, digested: c.at.Time}
	c.endPause()
	return Resumed
}

func (c *Core) abort() Effect {
	c.endPause()
	return Aborted
}

func (c *Core) endPause() {
	c.header.Running = true
	c.header.phase = c.at
	for i := range c.held { // OR3
		if c.skips() {
			c.skip(&c.held[i])
		} else {
			c.input(&c.held[i])
		}
	}
	c.held = nil
}
