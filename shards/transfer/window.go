package transfer

import (
	"time"

	"dfs/shards/internal/wire"
)

// A piece is late if its report takes longer than this. The shorter limit applies while callers wait
// for syncs of the source's group.
const (
	lateAfter         = 100 * time.Millisecond
	lateAfterWhenBusy = 10 * time.Millisecond
)

// A window limits the pieces in flight to one receiver. It starts with room for one piece. It grows
// by one with each report that comes in time, and shrinks by one with each that is late.
type window struct {
	extra  uint64 // pieces that may be in flight besides the first
	sent   uint64
	stored uint64                        // as reported by the receiver
	sentAt [wire.MaxPieces]time.Duration // of the pieces in flight, by their number modulo the length
}

func (w *window) hasRoom() bool { return w.sent-w.stored <= w.extra }

func (w *window) onSent(now time.Duration) {
	w.sentAt[w.sent%wire.MaxPieces] = now
	w.sent++
}

// onReport notes that the receiver has stored that many pieces.
func (w *window) onReport(stored uint64, now time.Duration, busy bool) {
	limit := lateAfter
	if busy {
		limit = lateAfterWhenBusy
	}
	for ; w.stored < min(stored, w.sent); w.stored++ {
		if now-w.sentAt[w.stored%wire.MaxPieces] <= limit {
			w.extra = min(w.extra+1, wire.MaxPieces-1)
		} else if w.extra > 0 {
			w.extra--
		}
	}
}
