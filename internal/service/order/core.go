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
	Step(time int64) // begins a step, which has the events that follow
	Open(conn uint64)
	Data(conn uint64, p []byte)
	Close(conn uint64)
}

// Config is equal at all copies.
type Config struct {
	Digests bool            // the server has a digest of its state
	Saves   bool            // the server can save and restore its state
	Skip    []hlc.Timestamp // entries that are not executed, because they kill the server
}

// An Effect is what the caller of Apply must do before it applies the next entry.
type Effect byte

// The effects.
const (
	None     Effect = iota
	Checked         // run the steps, take the digest if WantsDigest, and call Record
	Diverged        // this copy differs from the others (OR4)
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

	header   Header
	paused   bool
	pausedAt streams.Position // where the last pause began
	phase    streams.Position // where the last pause began or ended
	held     []Message        // input that arrived in the pause
	seed     [32]byte

	// The server knows a connection by its owner's slot, followed by the owner's number for it.
	slots    map[streams.MemberID]uint64
	lastSlot uint64
	open     map[uint64]bool
	stepped  hlc.Timestamp // the time of the last step

	ownSlot    uint64
	lastOpened uint64
	ownInputs  uint64

	round round
	sums  sums
	usage usage
}

// New returns a core in the pause that began at a position. The beginning of a stream is a pause
// with the zero Header.
func New(cfg Config, steps Steps, at streams.Position, h Header) *Core {
	return &Core{
		cfg: cfg, steps: steps, at: at, header: h, paused: true, pausedAt: at, phase: at,
		slots: map[streams.MemberID]uint64{}, open: map[uint64]bool{}, usage: usage{heard: at.Time},
	}
}

// SetSelf names this copy, which must not be ready under that name yet.
func (c *Core) SetSelf(self streams.MemberID) { c.self, c.ownSlot = self, 0 }

// Position returns the position of the last entry that was applied.
func (c *Core) Position() streams.Position { return c.at }

// Header returns the current header. The caller must not modify it.
func (c *Core) Header() *Header { return &c.header }

// Paused reports whether the service is between two epochs.
func (c *Core) Paused() bool { return c.paused }

// PausedAt returns the position at which the last pause began.
func (c *Core) PausedAt() streams.Position { return c.pausedAt }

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
	if e.IsView() {
		return c.view(e.Members.Ready())
	}
	for _, b := range e.Messages() {
		if m, err := Decode(b); err == nil && e.Version == e.Prev.Version+1 {
			return c.message(&m)
		}
		break
	}
	return None // OR5
}

func (c *Core) message(m *Message) Effect {
	switch {
	case m.Kind == Request:
		c.usage.requested = true
	case !c.isReady(m.From): // OR2
	case c.paused:
		return c.messageInPause(m)
	case c.skips():
		c.skip(m)
	case m.Kind == Input:
		c.input(m)
	case m.Kind == Tick:
		c.step()
	case m.Kind == Check && m.Ref == c.round.version:
		return c.check(m)
	case m.Kind == Report && m.Ref == c.round.version:
		return c.report(m)
	case m.Kind == Mark && m.Ref == c.phase.Version && c.cfg.Saves && !(m.Idle && len(c.open) > 0):
		return c.pause(m.From)
	}
	return None
}

func (c *Core) messageInPause(m *Message) Effect {
	first, saver := c.header.Epoch == 0, m.From == c.header.Saver
	switch {
	case m.Kind == Input:
		c.held = append(c.held, *m)
	case m.Kind == Tick && saver:
		c.usage.heard = c.at.Time
	case m.Ref != c.phase.Version:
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
	for member, slot := range c.slots { // in any order
		if !c.isReady(member) {
			lost[slot] = true
			delete(c.slots, member)
		}
	}
	c.closeAll(func(conn uint64) bool { return lost[conn>>connBits] })
	c.held = slices.DeleteFunc(c.held, func(m Message) bool { return !c.isReady(m.From) })
	switch {
	case !c.paused:
		return c.tally()
	case c.header.Epoch > 0 && !c.isReady(c.header.Saver):
		return c.abort()
	}
	return None
}

func (c *Core) step() {
	c.steps.Step(int64(c.at.Time))
	c.stepped = c.at.Time
}

// closeAll closes the connections that match in one step, if there are any.
func (c *Core) closeAll(match func(conn uint64) bool) {
	conns := slices.DeleteFunc(slices.Sorted(maps.Keys(c.open)), func(conn uint64) bool { return !match(conn) })
	if len(conns) > 0 {
		c.step()
	}
	for _, conn := range conns {
		c.steps.Close(conn)
		delete(c.open, conn)
	}
}

func (c *Core) input(m *Message) {
	slot, own := c.slot(m.From), m.From == c.self
	if own {
		c.ownSlot = slot
		c.ownInputs++
	}
	if c.at.Time-c.stepped > timerGap {
		c.step()
	}
	c.step()
	if len(m.Events) > 0 {
		c.usage.dirty, c.usage.unchecked, c.usage.undigested, c.usage.active = true, true, true, c.at.Time
	}
	for e := range Events(m.Events) {
		switch conn := slot<<connBits | e.Conn; {
		case e.Action == Open && !c.open[conn]:
			c.open[conn] = true
			c.steps.Open(conn)
			if own {
				c.lastOpened = e.Conn
			}
		case !c.open[conn]: // a Mark has closed it
		case e.Action == Data:
			c.steps.Data(conn, e.Data)
		case e.Action == Close:
			delete(c.open, conn)
			c.steps.Close(conn)
		}
	}
}

// slot returns the slot of a member, which it keeps for as long as it is ready in this epoch.
func (c *Core) slot(m streams.MemberID) uint64 {
	if c.slots[m] == 0 {
		c.lastSlot++
		c.slots[m] = c.lastSlot
	}
	return c.slots[m]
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
	c.header.Saver, c.paused, c.pausedAt, c.phase = saver, true, c.at, c.at
	c.round, c.usage.heard = round{version: c.at.Version}, c.at.Time
	return Paused
}

// resume resets all that a core which began in this pause does not know (OR1).
func (c *Core) resume(m *Message) Effect {
	c.header.Epoch++
	clear(c.slots)
	c.seed, c.lastSlot, c.ownSlot, c.stepped = m.Seed, 0, 0, c.at.Time
	c.round, c.sums = round{version: c.at.Version}, sums{}
	c.usage = usage{snapshot: m.Size, active: c.at.Time, checked: c.at.Time, digested: c.at.Time}
	c.endPause()
	return Resumed
}

func (c *Core) abort() Effect {
	c.usage.aborts++
	c.endPause()
	return Aborted
}

func (c *Core) endPause() {
	c.paused, c.phase = false, c.at
	for i := range c.held { // OR3
		if c.skips() {
			c.skip(&c.held[i])
		} else {
			c.input(&c.held[i])
		}
	}
	c.held = nil
}
