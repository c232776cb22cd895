package shards

import (
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// maxClockJump is the largest forward step of the wall clock that a node follows. It is below the
// limit at which peers reject a timestamp (multicast.Config).
const maxClockJump = 5 * time.Second

// wallClock keeps a jump of Config.Physical from reaching the peers unchecked. The clock of a node
// jumps only on purpose (package clock), but nodes compare clocks only when they connect. A node
// therefore caps its time and drops its links, which forces a new comparison.
type wallClock struct {
	*env
	offset hlc.Timestamp // wall clock minus monotonic clock, excluding jumps not yet accepted
}

func newWallClock(e *env) *wallClock {
	return &wallClock{env: e, offset: e.cfg.Physical() - hlc.Timestamp(e.cfg.Monotonic())}
}

// now returns the wall clock, capped at maxClockJump beyond its expected value.
func (c *wallClock) now() hlc.Timestamp {
	return min(c.cfg.Physical(), c.offset+hlc.Timestamp(c.cfg.Monotonic()+maxClockJump))
}

// reportAhead calls Config.OnAhead if the hybrid clock is further ahead than skew can explain.
func (c *wallClock) reportAhead(hybrid, now hlc.Timestamp) {
	if c.cfg.OnAhead != nil && time.Duration(hybrid-now) > maxClockJump+2*c.cfg.MaxSkew {
		c.cfg.OnAhead(hybrid)
	}
}

// disconnectOnJump drops all links if the clock has jumped too far, and then accepts the new time.
// It reports whether it dropped any, in which case the caller must end the view.
func (c *wallClock) disconnectOnJump(monotonic time.Duration) bool {
	offset := c.cfg.Physical() - hlc.Timestamp(monotonic)
	jump := time.Duration(offset - c.offset)
	if jump <= maxClockJump {
		c.offset = min(c.offset, offset)
		return false
	}
	c.offset = offset
	peers := c.loop.Peers()
	if len(peers) == 0 {
		return false
	}
	for _, p := range peers {
		c.loop.Fabric.Disconnect(p, errs.New(errs.Invalid, "the clock of this node was set forward by %v", jump))
	}
	c.logger.Warn("the clock was set forward; reconnecting to compare clocks", "by", jump)
	return true
}
