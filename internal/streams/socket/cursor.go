package socket

import (
	"context"
	"encoding/binary"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
)

// The limits of SK5.
const (
	window      = 4 << 20     // the credit of a cursor, in bytes of frames
	maxBuffered = 64 << 20    // bytes in all cursors, beyond which those without a reader are dropped
	sweepPeriod = time.Second // a cursor is dropped after one or two of these without a reader
)

// A place is where a Read begins.
type place struct {
	stream streams.ID
	after  streams.Position
}

// A cursor is the client's side of a follow request. Between two calls of Read it is idle, and
// waits at the place where the last one ended.
type cursor struct {
	place
	id      uint64
	eager   bool
	credit  int // granted, and not yet returned by Read
	reading bool
	unused  bool          // no Read has used it since the last sweep
	arrived chan struct{} // has an element if entries or err may have changed

	entries []streams.Entry
	size    int // of the frames that carried entries
	err     error
}

// cursors are the cursors of a session.
type cursors struct {
	all      map[uint64]*cursor
	idle     map[place]*cursor
	buffered int
	sweeping bool // a sweep is scheduled
}

func (c *client) Read(ctx context.Context, id streams.ID, after streams.Position, eager bool) ([]streams.Entry, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cur, err := c.acquireLocked(ctx, place{id, after}, eager)
	if err != nil {
		return nil, err
	}
	defer c.releaseLocked(cur)
	for len(cur.entries) == 0 {
		if cur.err != nil {
			return nil, cur.err
		}
		if ctx.Err() != nil {
			return nil, tasks.Interrupted(ctx)
		}
		c.mu.Unlock()
		select {
		case <-cur.arrived:
		case <-ctx.Done():
		}
		c.mu.Lock()
	}
	entries := cur.entries
	c.cursors.buffered -= cur.size
	cur.after = entries[len(entries)-1].Position
	cur.credit -= cur.size
	cur.entries = nil
	cur.size = 0
	return entries, nil
}

// acquireLocked takes the idle cursor at a place, or else opens one. A new cursor has credit for one
// frame, so that a single Read causes no read-ahead.
func (c *client) acquireLocked(ctx context.Context, at place, eager bool) (*cursor, error) {
	if cur := c.cursors.idle[at]; cur != nil && c.ctx.Err() == nil {
		delete(c.cursors.idle, at)
		cur.reading = true
		cur.unused = false
		if cur.credit < window/2 || cur.eager != eager {
			grant := codec.AppendBool(binary.AppendUvarint(nil, uint64(window-cur.credit)), eager)
			cur.credit = window
			cur.eager = eager
			c.queueLocked(kindCredit, cur.id, concat(grant))
			c.flushLocked()
		}
		return cur, nil
	}
	cur := &cursor{place: at, eager: eager, credit: 1, reading: true, arrived: make(chan struct{}, 1)}
	body := codec.AppendBool(streams.AppendPosition(streams.AppendID(nil, at.stream), at.after), eager)
	id, err := c.startLocked(ctx, kindFollow, body, nil, func(_ []byte, err error) { c.onCursorEnd(cur, err) })
	if err != nil {
		return nil, err
	}
	c.cursors.all[id] = cur
	cur.id = id
	c.flushLocked()
	return cur, nil
}

// releaseLocked makes a cursor idle at the end of a Read.
func (c *client) releaseLocked(cur *cursor) {
	cur.reading = false
	if cur.err != nil || c.cursors.idle[cur.place] != nil {
		c.dropLocked(cur)
		return
	}
	c.cursors.idle[cur.place] = cur
	if !c.cursors.sweeping {
		c.cursors.sweeping = true
		time.AfterFunc(sweepPeriod, c.sweep)
	}
}

// dropLocked discards a cursor that no Read is using.
func (c *client) dropLocked(cur *cursor) {
	if c.cursors.idle[cur.place] == cur {
		delete(c.cursors.idle, cur.place)
	}
	delete(c.cursors.all, cur.id)
	c.cursors.buffered -= cur.size
	cur.entries = nil
	cur.size = 0
	if cur.err == nil {
		c.queueLocked(kindCancel, cur.id, concat())
		c.flushLaterLocked()
	}
}

// sweep drops the cursors that have been idle since the last sweep.
func (c *client) sweep() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, cur := range c.cursors.idle {
		if cur.unused {
			c.dropLocked(cur)
		}
		cur.unused = true
	}
	c.cursors.sweeping = len(c.cursors.idle) > 0
	if c.cursors.sweeping {
		time.AfterFunc(sweepPeriod, c.sweep)
	}
}

// onEntries buffers entries that the server has pushed. They alias the frame's body.
func (c *client) onEntries(f frame) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	cur := c.cursors.all[f.id]
	if cur == nil {
		return nil // dropped
	}
	entries := cur.entries
	d := codec.NewDecoder(f.body)
	for d.Len() > 0 {
		entries = append(entries, streams.ReadEntry(&d))
	}
	if err := finish(&d); err != nil {
		return err
	}
	cur.entries = entries
	cur.size += len(f.body)
	c.cursors.buffered += len(f.body)
	if c.cursors.buffered > maxBuffered && !cur.reading {
		c.dropLocked(cur)
	}
	tasks.Poke(cur.arrived)
	return nil
}

// onCursorEnd records the end of a follow request. Only a Read in progress sees the error, because
// it may no longer hold for a later one.
func (c *client) onCursorEnd(cur *cursor, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cur.err = err
	if err == nil {
		cur.err = errMalformed
	}
	if !cur.reading {
		c.dropLocked(cur)
	}
	tasks.Poke(cur.arrived)
}
