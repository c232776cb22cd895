package recall

import (
	"cmp"
	"context"
	"time"

	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards/router"
)

// A Stall is what a waiter sees of the groups. The waiter looks at the groups itself, because a
// hostile holder could always say that it is draining.
type Stall struct {
	Seen bool  // some group does not answer in time
	Down bool  // such a group is unavailable
	Err  error // the mount is soft, so its calls must fail instead of waiting for that group
}

// FindStall asks all groups, and waits for up to namespace.StallTime.
func FindStall(ctx context.Context, r *router.Router, scheduler *tasks.Scheduler) (s Stall) {
	ctx, cancel := scheduler.WithTimeout(ctx, namespace.StallTime)
	defer cancel()
	for _, sub := range r.Stalled(ctx) {
		outage, timedOut := r.Outage(sub)
		s.Seen = true
		s.Down = s.Down || outage > 0
		s.Err = cmp.Or(s.Err, timedOut)
	}
	return s
}

// Patience is a waiter's willingness to wait longer than namespace.RevokeAfter. The zero value
// excuses nobody.
//
// Suppose that the holder has changes that have returned, and cannot send them because a group is
// stalled. A revocation would lose those changes. So a stall excuses the holder, and for 2 s more
// (namespace.FailoverPatience), since the holder may have sent its changes to the node that has
// failed. A hostile holder could hide behind a disk that is always slow. So the excuse ends after
// 25 s (namespace.MaxStall), unless a group is down.
type Patience struct{ until time.Duration }

// Note takes a look at the groups into account, and reports whether the look excuses the holder.
// spent is the part of the wait that counts towards namespace.MaxStall.
func (p *Patience) Note(s Stall, spent, now time.Duration) (excused bool) {
	excused = s.Seen && (s.Down || spent < namespace.MaxStall)
	if excused {
		p.Excuse(now)
	}
	return excused
}

// Excuse records a stall that excuses the holder.
func (p *Patience) Excuse(now time.Duration) { p.until = now + namespace.FailoverPatience }

// Lasts reports whether a recent stall still excuses the holder.
func (p *Patience) Lasts(now time.Duration) bool { return now < p.until }
