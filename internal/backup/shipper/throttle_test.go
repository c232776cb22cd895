package shipper

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestThrottle(t *testing.T) {
	for _, c := range []struct {
		name       string
		processors int
		writes     uint64        // during each piece of work
		piece      time.Duration // of a second of work
		want       time.Duration
	}{
		{"idle", 2, 0, time.Millisecond, time.Second},
		{"busy", 2, 1, time.Millisecond, 8 * time.Second},
		{"busy with many processors", 64, 1, time.Millisecond, 2 * time.Second},
		{"busy with a slow store", 2, 1, time.Second, time.Second + 14*throttleStep},
	} {
		synctest.Test(t, func(t *testing.T) {
			var applied uint64
			th := throttle{activity: func() uint64 { return applied }, factor: pauseFactor(c.processors)}
			began := time.Now()
			th.yield(t.Context())
			for range time.Second / c.piece {
				time.Sleep(c.piece)
				applied += c.writes
				th.yield(t.Context())
			}
			if got := time.Since(began); got != c.want {
				t.Errorf("%s: a second of work takes %v of virtual time, want %v", c.name, got, c.want)
			}
		})
	}
}
