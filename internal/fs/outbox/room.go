package outbox

import (
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/ids"
)

const (
	// ratePeriod is the length of each of the two periods over which a room counts deliveries.
	ratePeriod = 250 * time.Millisecond
	// minRoom is the room, in bytes, of a mount that has been idle. A link of 5 Mbit/s carries that
	// much within two periods.
	minRoom = 256 << 10
	// maxRoom bounds the data in the list. It is enough to keep the disks of a striped file busy.
	maxRoom = 32 << 20
	// maxEntries bounds the length of the list. Each write may have a goroutine.
	maxEntries = 512
	// smallBytes is the most data that a file may have in the list without counting as a stream.
	smallBytes = 64 << 10
)

// A room estimates how much data the list may hold: as much as has been delivered in the current and
// the previous period. As in the slow start of TCP, that amount doubles with each round trip until
// the link is full, provided that a round trip is shorter than a period.
//
// The limit keeps the wait of later changes short (OX5). It also matters to other mounts: on a slow
// link, the answer to a recall waits behind the buffered writes. If the mount buffered too much, the
// other mount would take it for dead, and go on without those writes.
type room struct {
	bytes   int    // in the list, and reserved
	excess  int    // bytes of small writes that have come in since the room was last seen to be not full
	waiting []*int // a ticket for each write that waits, oldest first

	period            int64 // number of the current period
	current, previous int   // bytes delivered in that period, and in the one before
}

// recent returns the bytes that have been delivered within the last one or two periods.
func (r *room) recent(now time.Duration) int {
	if period := int64(now / ratePeriod); period != r.period {
		r.previous = 0
		if period == r.period+1 {
			r.previous = r.current
		}
		r.period = period
		r.current = 0
	}
	return r.current + r.previous
}

func (r *room) onDelivery(bytes int, now time.Duration) {
	r.recent(now)
	r.current += bytes
}

func (r *room) isFull(now time.Duration) bool {
	return r.bytes >= min(max(r.recent(now), minRoom), maxRoom)
}

// takesSmall reports whether a small write may pass the streams that wait, and counts the write if so.
func (r *room) takesSmall(bytes int, now time.Duration) bool {
	if !r.isFull(now) {
		r.excess = 0
		return true
	}
	if r.excess >= minRoom {
		return false
	}
	r.excess += bytes
	return true
}

// A Reservation is the room for one write. The zero value has none.
type Reservation struct {
	outbox *Outbox
	bytes  int
}

// Reserve waits until the list has room for a write of some bytes to a file, and the file's group is
// available. It fails if ctx ends, and like router.Lane.Submit. Call Write at once, and then Release.
//
// The wait comes before the write has a place in the order. So a later change waits only for the data
// that is in the list, however many threads have a write to make. Streams get their room in the
// order of their calls. A program that writes little, such as the lines of a log, need not queue up
// behind them.
func (o *Outbox) Reserve(ctx context.Context, f *File, ino ids.Ino, process uint32, bytes int) (Reservation, error) {
	for sub := o.shardOf(ino); ; {
		if err := o.lane.AwaitGroup(ctx, sub); err != nil {
			return Reservation{}, err
		}
		waited, err := o.awaitRoom(ctx, f, process, bytes)
		if err != nil {
			return Reservation{}, err
		}
		reservation := Reservation{o, bytes}
		if !waited {
			return reservation, nil
		}
		// A write for a group that is down would hold up the later changes for all other groups.
		if outage, _ := o.router.Outage(sub); outage == 0 {
			return reservation, nil
		}
		reservation.Release()
	}
}

func (o *Outbox) awaitRoom(ctx context.Context, f *File, process uint32, bytes int) (waited bool, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.collectLocked()
	r := &o.room
	if f.bytes+bytes <= smallBytes && len(o.list) < maxEntries && r.takesSmall(bytes, o.now()) {
		r.bytes += bytes
		return false, nil
	}
	o.turns.yield(process, o.now())
	if waited = len(r.waiting) > 0 || !o.mayStreamLocked(); waited {
		if err := o.queueUpLocked(ctx); err != nil {
			return true, err
		}
	}
	o.turns.noteStream(process, o.now())
	r.excess = 0
	r.bytes += bytes
	return waited, nil
}

// mayStreamLocked reports whether the next write of a stream may come in.
func (o *Outbox) mayStreamLocked() bool {
	now := o.now()
	if o.room.bytes <= minRoom { // nothing is in the way of a turn any more
		o.turns.onEmptyList(now)
	}
	return !o.turns.isClaimed(now) && !o.room.isFull(now) && len(o.list) < maxEntries
}

// queueUpLocked waits until a write is the first that waits, and may come in.
func (o *Outbox) queueUpLocked(ctx context.Context) (err error) {
	r := &o.room
	ticket := new(int)
	r.waiting = append(r.waiting, ticket)
	for err == nil && (r.waiting[0] != ticket || !o.mayStreamLocked()) {
		var timeout time.Duration
		if r.waiting[0] == ticket && o.turns.claimed {
			timeout = turnPoll
		}
		err = o.waitLocked(ctx, timeout)
	}
	r.waiting = slices.DeleteFunc(r.waiting, func(other *int) bool { return other == ticket })
	o.changed.Broadcast()
	return err
}

// Release gives the room back. The write has its own room by then, or has failed.
func (r Reservation) Release() {
	o := r.outbox
	if o == nil {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.room.bytes -= r.bytes
	if len(o.room.waiting) > 0 {
		o.changed.Broadcast()
	}
}
