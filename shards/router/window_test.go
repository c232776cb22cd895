package router

import (
	"testing"
	"time"
)

// A sender that stops at a full window keeps its link busy, and has at most half a second of data in flight.
func TestWindowFollowsRate(t *testing.T) {
	const piece = 64 << 10
	var w window
	var now time.Duration
	for _, perPiece := range []time.Duration{time.Millisecond, 100 * time.Millisecond, 10 * time.Millisecond} {
		var backlog time.Duration
		for end := now + 5*time.Second; now < end; now += perPiece {
			for !w.isFull(now) {
				w.inFlight.Add(piece)
			}
			w.onAnswer(piece, now)
			backlog = time.Duration(w.inFlight.Load()/piece) * perPiece
			if backlog > 2*windowPeriod {
				t.Fatalf("at %v for a piece, the data in flight needs %v", perPiece, backlog)
			}
		}
		if backlog < windowPeriod {
			t.Errorf("at %v for a piece, the window has grown to only %v", perPiece, backlog)
		}
		w.onAnswer(int(w.inFlight.Load()), now)
		now += 2 * windowPeriod // an idle sender must forget the old rate
	}
}
