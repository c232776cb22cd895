package rights

import (
	"context"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// Suppose that this mount buffers a write and then hangs. Another mount revokes the rights, and
// overwrites the same bytes. When this mount wakes up, its old write must not replace the newer
// bytes (LE11). So the write carries a timestamp, and the shard refuses the write if another mount
// may have changed the bytes after that timestamp.
//
// Every change that begins after this write must get a later timestamp, whatever the clocks do.
// That holds for the timestamp of the mount's latest Share: another mount changes the file only
// after it has seen a later state of the namespace. It also holds for that of the mount's latest
// operation in the file's own shard. The router's clock would not do, because it may come from a
// third group that is ahead. Nor would a margin for the rest of the term, because timestamps stand
// still after the clocks are set back.
//
// A group that loses its last operations can use their timestamps again. So the write depends on
// both operations, and never arrives if either is lost (RT2 and RT5 in package router).
//
// The shard also refuses some writes that are not late. Another mount may have begun a change
// before this mount got its rights, and that change can arrive at any time: the other mount may
// have no rights that would keep this mount from buffering, or it may have hung. The shard cannot
// tell such a change from a newer one, but this mount can. A newer change has to wait until the
// write is drained or the rights are revoked. So a mount that still has its rights after a refusal
// repeats the write, with the timestamp of the refusal (LE13).

// AloneUntil returns the contents.Write.AloneUntil for a write that begins now, or 0 if the mount
// may not buffer the file. It does not block.
//
// The caller must keep this order, or a recall could slip in and miss the write. It makes the write
// known to Observer.Drain, calls AloneUntil, and submits the write to the router's foreground lane.
// The write may then return early if Remaining is still positive for namespace.MayBuffer.
func (s *Sharer) AloneUntil(f namespace.FileRef) hlc.Timestamp {
	seen := s.router.Seen(ids.ShardOf(f.Ino, s.router.DataShards()))
	s.mu.Lock()
	defer s.mu.Unlock()
	mayBuffer := func() bool { return s.useLocked(f, namespace.MayBuffer) && s.termLocked() > 0 }
	if !mayBuffer() || !s.followShareLocked() || !mayBuffer() {
		return 0
	}
	until := max(s.sharedAt, seen)
	s.issued = max(s.issued, until)
	return until
}

// StillAlone reports whether a write with aloneUntil, which Observer.Drain is still waiting for, may
// have now in its place. now must be the timestamp of a result of the foreground lane in the write's
// shard. If the term or the session with the namespace has ended, StillAlone waits for a renewal.
//
// It is not enough that the namespace has the mount's rights. The namespace may have revoked them,
// and have lost the revocation in a crash. So no write is repeated across a change of its view.
func (s *Sharer) StillAlone(aloneUntil, now hlc.Timestamp) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	isLate := func() bool { return aloneUntil <= s.doubtful }
	if (!s.followShareLocked() || s.termLocked() == 0) && !isLate() {
		begun := s.rounds
		s.renewLocked()
		if s.awaitLocked(context.Background(), func() bool { return s.confirmed > begun || isLate() }) != nil {
			return false
		}
	}
	if !s.followShareLocked() || isLate() {
		return false
	}
	s.issued = max(s.issued, now)
	return true
}

// followShareLocked makes the foreground lane depend on the latest Share. If the namespace may have
// lost operations since that Share, it returns false and starts another one. It releases the mutex.
func (s *Sharer) followShareLocked() (ok bool) {
	for {
		call := s.shared
		tasks.Unlocked(&s.mu, func() { ok = call != nil && s.router.Foreground().Follow(call) })
		if call == s.shared {
			break
		}
	}
	if !ok {
		s.speak = true
		s.jobs.StartLocked(&s.exchanger)
	}
	return ok
}
