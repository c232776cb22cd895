package shards

import "testing"

// G16: rings keep their full size in small views, and never take more than in a view of five.
func TestRingMemory(t *testing.T) {
	cfg := Config{RingBytes: DefaultRingBytes}
	for members := 1; members <= 128; members++ {
		got, full := members*cfg.baseRing(members), min(members, 5)*DefaultRingBytes
		if got > full || members <= 5 && got != full || 2*got <= full {
			t.Errorf("G16: the rings of %d members take %d MiB", members, got>>20)
		}
	}
}
