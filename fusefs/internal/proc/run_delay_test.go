package proc

import (
	"math"
	"testing"
	"time"
)

// The fields are the time on a processor, the time on a run queue, and the number of time slices.
func TestParseRunQueueTime(t *testing.T) {
	for text, want := range map[string]time.Duration{"91000000 7000000 12\n": 7 * time.Millisecond, "": 0} {
		if got := parseRunQueueTime(text); got != want {
			t.Errorf("%q has a run queue time of %v, want %v", text, got, want)
		}
	}
}

// The wait before a request without a thread counts for the next sender, and for no other thread.
func TestDelayMeterCreditsSender(t *testing.T) {
	const sender, other = math.MaxInt32, math.MaxInt32 - 1 // no such threads exist
	before := Threads{}.RunDelay(sender)
	var m DelayMeter
	m.record(0, 5*time.Millisecond)
	m.record(sender, 2*time.Millisecond)
	m.record(other, 0)
	got := Threads{}.RunDelay(sender) - before
	if got != 7*time.Millisecond || (Threads{}).RunDelay(other) != 0 || m.skip != 0 {
		t.Errorf("the sender has %v, and the meter skips %d requests", got, m.skip)
	}
	for range busyRequests {
		m.record(other, 0)
	}
	if m.skip == 0 {
		t.Error("the meter measures every request of an idle machine")
	}
}
