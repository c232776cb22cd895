package socket

import (
	"context"

	"dfs/internal/leaf/codec"
	"dfs/internal/streams"
)

// A feed is the server's side of a follow request. The agent's mutex guards it.
type feed struct {
	place
	id      uint64
	eager   bool
	credit  int                // bytes that it may still push; one frame may overdraw it
	reading bool               // it is in Session.Read, and flushes the output afterwards
	restart context.CancelFunc // interrupts that Read
}

func (a *agent) newFeed(id uint64, at place, eager bool) *feed {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.feeds[id] = &feed{place: at, id: id, eager: eager, credit: 1, restart: func() {}}
	return a.feeds[id]
}

// follow pushes entries to the client until ctx ends or the stream cannot be read.
func (a *agent) follow(ctx context.Context, f *feed) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	defer delete(a.feeds, f.id)
	for {
		var reads context.Context
		reads, f.restart = context.WithCancel(ctx)
		err := a.pushLocked(reads, f)
		restarted := reads.Err() != nil && ctx.Err() == nil
		f.restart()
		if !restarted {
			return err
		}
	}
}

// pushLocked reads and sends entries until that fails. It releases mu while it blocks.
func (a *agent) pushLocked(ctx context.Context, f *feed) error {
	for {
		if err := a.awaitLocked(ctx, func() bool { return f.credit > 0 && a.hasRoomLocked() }); err != nil {
			return err
		}
		eager := f.eager
		f.reading = true
		a.mu.Unlock()
		entries, err := a.session.Read(ctx, f.stream, f.after, eager)
		a.mu.Lock()
		f.reading = false
		if err == nil && a.hasRoomLocked() { // or else it reads them again, rather than hold them
			f.credit -= a.queueLocked(kindEntries, f.id, func(b []byte) []byte {
				// An entry takes less than half of maxBody.
				for i, limit := 0, len(b)+maxBody/2; i < len(entries) && len(b) < limit; i++ {
					b = streams.AppendEntry(b, &entries[i])
					f.after = entries[i].Position
				}
				return b
			})
		}
		a.flushLocked()
		if err != nil {
			return err
		}
	}
}

// aboutToPushLocked reports whether a feed is waiting for the entry that an operation has just
// appended. The reply can then share its write.
func (a *agent) aboutToPushLocked(stream streams.ID, r *streams.Result) bool {
	if r.Prev == (streams.Position{}) || len(a.feeds) > maxScanned || !a.hasRoomLocked() {
		return false
	}
	for _, f := range a.feeds {
		if f.reading && f.stream == stream && f.after.Time < r.Time {
			return true
		}
	}
	return false
}

// maxScanned is the most feeds for which a search is cheaper than the write that it may save.
const maxScanned = 64

func (a *agent) onCredit(fr frame) error {
	d := codec.NewDecoder(fr.body)
	credit := int(d.Uint32())
	eager := d.Bool()
	if err := finish(&d); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if f := a.feeds[fr.id]; f != nil {
		if eager && !f.eager {
			f.restart()
		}
		f.credit += credit
		f.eager = eager
		a.changed.Broadcast()
	}
	return nil
}
