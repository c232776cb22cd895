package fusefs

import (
	"testing"
	"time"
)

func TestSlowness(t *testing.T) {
	var s slowDiskDetector
	after := func(what string, reads int, d time.Duration, want bool) {
		t.Helper()
		for range reads {
			s.observe(d)
		}
		if s.isSlow() != want {
			t.Errorf("after %s: slow is %v", what, !want)
		}
	}
	after("many quick reads", 1000, 50*time.Microsecond, false)
	after("reads from a network disk", 3, 600*time.Microsecond, true)
	after("more of them", 1000, 600*time.Microsecond, true)
	after("some quick ones", 50, 10*time.Microsecond, true)
	after("many", 150, 10*time.Microsecond, false)
	after("one that took long", 1, time.Second, true)
	after("many quick ones", 200, 50*time.Microsecond, false)
}
