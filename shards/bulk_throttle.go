package shards

import (
	"time"

	"dfs/internal/leaf/ids"
	"dfs/multicast"
)

const (
	// bulkBytes is the data size from which an operation is bulk. The sender of a smaller one is
	// probably waiting for the result.
	bulkBytes = 128 << 10
	// bulkThrottleFor is long enough for an interactive application to send its next operation.
	bulkThrottleFor = time.Second
	// steadyReaderBeats is the number of consecutive heartbeats with reads that distinguishes a
	// steady reader from one that only checks what was written.
	steadyReaderBeats = 3
	// Throttled data may fill 1/bulkRingDivisor of the ring.
	bulkRingDivisor = 16
	// Members may log 1/quietRingDivisor of a ring without reporting it. This must be less than the
	// throttled share, or a throttled writer would never proceed.
	quietRingDivisor = 4 * bulkRingDivisor
)

// bulkThrottle limits head-of-line blocking. Every operation and every current read waits for the
// messages ordered before it, and logging a full ring takes 100 ms on a busy disk, or longer over a
// slow link. Data is therefore capped at a fraction of the ring after a small operation has queued
// behind it, or while a peer keeps reading. An uncontended writer uses the whole ring, which is
// about 15 % faster.
type bulkThrottle struct {
	contended bool          // the last step saw a small operation or a steady reader
	until     time.Duration // end of the cap, by Config.Monotonic; guarded by callers.mu
}

// updateLocked starts or extends the cap if the last step saw contention. out may be nil.
func (t *bulkThrottle) updateLocked(cfg *Config, out *multicast.Outbox) {
	if t.contended && out != nil && out.Used() > cfg.RingBytes/bulkRingDivisor {
		t.until = cfg.Monotonic() + bulkThrottleFor
	}
	t.contended = false
}

// blocksLocked reports whether more data must wait while inFlight bytes of the ring are in use.
func (t *bulkThrottle) blocksLocked(cfg *Config, inFlight int) bool {
	return inFlight > cfg.RingBytes/bulkRingDivisor && cfg.Monotonic() < t.until
}

// trackReader records whether a member's heartbeat reported reads, and marks t as contended
// if it reads steadily.
func (v *activeView) trackReader(r ids.Rank, reading bool, t *bulkThrottle) {
	if !reading {
		v.readStreak[r] = 0
		return
	}
	v.readStreak[r]++
	if v.readStreak[r] >= steadyReaderBeats {
		t.contended = true
	}
}
