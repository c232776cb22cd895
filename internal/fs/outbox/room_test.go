package outbox

import (
	"testing"
	"time"
)

// OX5: a stream that stops at a full room keeps its link busy, and has at most half a second of data in the list.
func TestRoomFollowsRate(t *testing.T) {
	const piece = 64 << 10
	var r room
	var now time.Duration
	for _, perPiece := range []time.Duration{time.Millisecond, 100 * time.Millisecond, 10 * time.Millisecond} {
		var backlog time.Duration
		for end := now + 5*time.Second; now < end; now += perPiece {
			for !r.isFull(now) {
				r.bytes += piece
			}
			r.bytes -= piece
			r.onDelivery(piece, now)
			backlog = time.Duration(r.bytes/piece) * perPiece
			if backlog > 2*ratePeriod {
				t.Fatalf("at %v for a piece, the data in the list needs %v", perPiece, backlog)
			}
		}
		if backlog < ratePeriod {
			t.Errorf("at %v for a piece, the room has grown to only %v", perPiece, backlog)
		}
		r.bytes = 0
		now += 2 * ratePeriod // an idle mount must forget the old rate
	}
}
