package conn

import (
	"testing"
	"time"
)

func TestSlowDiskDetector(t *testing.T) {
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
	after("more slow reads", 1000, 600*time.Microsecond, true)
	after("a few quick reads", 50, 10*time.Microsecond, true)
	after("many", 150, 10*time.Microsecond, false)
	after("one very slow read", 1, time.Second, true)
	after("recovery from the slow read", 200, 50*time.Microsecond, false)
}
