package lease

import (
	"context"
	"slices"
	"time"

	"dfs/internal/fs/prefetch"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A contention has the parts of a directory that were denied or recalled. The mount does not ask for
// them again before retryAt.
type contention struct {
	parts   namespace.Parts
	retryAt time.Duration
	backoff time.Duration
}

const (
	// The time for which a contended directory gets no lease doubles with each conflict.
	minBackoff, maxBackoff = 125 * time.Millisecond, 16 * time.Second
	maxContentions         = 1 << 14

	// pathsDelay is how long Want collects directories, so that the directories share one Lease and
	// one sync.
	pathsDelay = 10 * time.Millisecond
	// pathsInterval is the least time between two Lease operations for Want. A program such as tar
	// is in a new directory every few milliseconds, and a sync for each directory would cost more
	// than the lease saves in lookups.
	pathsInterval = 250 * time.Millisecond
)

// Missed reports that a read has no lease for the claim c. parent is the directory that has c.Dir
// as an entry, or 0 if the caller does not know it. If c.Dir is worth a lease, Missed asks for the
// lease and waits for up to prefetch.SurveyPatience. Missed reports no error: the caller asks
// Remaining again, and otherwise reads from a replica.
func (h *Holder) Missed(ctx index.Scope, c namespace.Claim, parent ids.Ino) {
	h.mu.Lock()
	hopeless := h.wantedLocked(c) == 0 && h.leases[c.Dir] == nil
	h.mu.Unlock()
	if !hopeless {
		h.prefetch.Missed(ctx, c, parent)
	}
}

// SmallFile returns all contents of the file c.For, if the mount has fetched them ahead and a lease
// shows that they are current (LE12). Otherwise the caller must read from a replica. c is the
// file's claim on Contents. SmallFile waits like prefetch.Prefetcher.TakeFile.
func (h *Holder) SmallFile(ctx index.Scope, c namespace.Claim) (data []byte, ok bool) {
	data, version, ok := h.prefetch.TakeFile(ctx, c)
	// The lease and the version are checked only now. The file may have changed during the wait.
	if !ok || h.Remaining(c) == 0 {
		return nil, false
	}
	if current, _ := h.prefetch.CachedVersion(c.For); current != version {
		return nil, false
	}
	return data, true
}

// prefetchLeases implements prefetch.Leases.
type prefetchLeases struct{ h *Holder }

func (l prefetchLeases) Take(ctx context.Context, claims []namespace.Claim) {
	if denied := l.h.take(ctx, claims); len(denied) > 0 {
		l.h.mu.Lock()
		defer l.h.mu.Unlock()
		l.h.denied = denied
	}
}

func (l prefetchLeases) Wants(c namespace.Claim) bool {
	l.h.mu.Lock()
	defer l.h.mu.Unlock()
	return l.h.wantedLocked(c) != 0
}

func (l prefetchLeases) Held(dir ids.Ino) prefetch.Lease {
	l.h.mu.Lock()
	defer l.h.mu.Unlock()
	if held := l.h.leases[dir]; held != nil {
		return prefetch.Lease{Parts: held.parts, Mark: held.mark}
	}
	return prefetch.Lease{}
}

// surveyDenied is called when a read has recalled the exclusive lease on dir. If that lease has stood
// in the way of a survey, the mount asks again at once for all that the survey was denied, since the
// exclusive leases of a mount end together.
//
// For example, git status may run just after git init on another mount. The survey of the repository
// then gets no lease on .git, and each of git's many reads there would go to a replica until the
// backoff is over. The survey does not recall exclusive leases itself: a wrong guess would end a
// burst, or cost a mount that hangs its queue.
func (h *Holder) surveyDenied(dir ids.Ino) {
	h.mu.Lock()
	var claims []namespace.Claim
	if slices.ContainsFunc(h.denied, func(c namespace.Claim) bool { return c.Dir == dir }) {
		claims = h.denied
		h.denied = nil
	}
	for _, c := range claims {
		if d := h.contentions[c.Dir]; d != nil {
			d.parts &^= c.Parts
		}
	}
	h.mu.Unlock()
	if claims != nil {
		h.prefetch.Survey(claims)
	}
}

// backOffLocked keeps the mount from asking for a claim again soon. Without the pause, a reader of
// a directory that another mount keeps changing would make each change pay for a recall.
func (h *Holder) backOffLocked(c namespace.Claim) {
	d := h.contentions[c.Dir]
	if d == nil {
		if len(h.contentions) >= maxContentions {
			clear(h.contentions)
		}
		d = new(contention)
		h.contentions[c.Dir] = d
	}
	now := h.cfg.Monotonic()
	if now-d.retryAt > maxBackoff {
		d.backoff = 0
	}
	if now >= d.retryAt {
		d.backoff = min(max(2*d.backoff, minBackoff), maxBackoff)
		d.parts = 0
		d.retryAt = now + d.backoff
	}
	d.parts |= c.Parts
}

// wantedLocked returns the parts of a claim that the mount lacks and may ask for.
func (h *Holder) wantedLocked(c namespace.Claim) namespace.Parts {
	if h.cfg.Disabled || h.cfg.Monotonic() < h.refusedUntil || h.delegation.has(c.Dir) {
		return 0
	}
	if l := h.leases[c.Dir]; l != nil {
		c.Parts &^= l.parts
	}
	if d := h.contentions[c.Dir]; d != nil && h.cfg.Monotonic() < d.retryAt {
		c.Parts &^= d.parts
	}
	return c.Parts
}

// wanted reduces claims to what the mount lacks and may ask for.
func (h *Holder) wanted(claims []namespace.Claim) (left []namespace.Claim) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range claims {
		c.Parts = h.wantedLocked(c)
		if c.Parts != 0 {
			left = append(left, c)
		}
	}
	return left
}

// Want asks for a lease in the background, without fetching the directory's rows. It does not
// block, and may ignore the call.
//
// keep is how long the kernel may cache the name that the caller is looking up. A lease that the
// mount already has counts as used for that long. The Holder does not see the hits in the kernel's
// cache, and would otherwise return its busiest leases as idle.
func (h *Holder) Want(c namespace.Claim, keep time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.cfg.Monotonic()
	// Half of the limit stays free for the leases that surveys take.
	if l := h.leases[c.Dir]; l != nil && len(h.leases) < namespace.MaxLeases/2 {
		l.used = max(l.used, now+keep)
	}
	if now+keep < h.pathsAfter { // the lease would come too late
		return
	}
	if h.wantedLocked(c) != 0 && len(h.paths) < namespace.MaxClaims && !slices.Contains(h.paths, c) {
		h.paths = append(h.paths, c)
		if len(h.paths) == 1 {
			h.jobs.StartLocked(&h.pathTaker)
		}
	}
}

func (h *Holder) takePaths(ctx context.Context) error {
	h.mu.Lock()
	delay := max(pathsDelay, h.pathsAfter-h.cfg.Monotonic())
	h.mu.Unlock()
	_ = h.tasks.Sleep(ctx, delay)
	h.mu.Lock()
	claims := h.paths
	h.paths = nil
	h.pathsAfter = h.cfg.Monotonic() + pathsInterval
	h.mu.Unlock()
	h.take(ctx, claims)
	return nil
}
