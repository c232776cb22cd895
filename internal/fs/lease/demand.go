package lease

import (
	"context"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A demand counts the misses in one directory. A miss is a read that went to a replica because the
// mount had no lease.
type demand struct {
	since   time.Duration // the start of the window
	misses  int
	files   bool      // one of the misses was for a file
	subdirs []ids.Ino // the subdirectories that had misses too, up to walkSubdirs
	walked  ids.Ino   // the latest subdirectory that a burst has needed

	// The contended parts were denied or recalled. The mount does not ask for them again before
	// retryAt.
	contended namespace.Parts
	retryAt   time.Duration
	backoff   time.Duration
}

const (
	demandWindow = time.Second
	// hotMisses is the number of misses in a window that earns a lease. Taking a lease costs about
	// as many round trips, so a directory that is read only once or twice is cheaper without a
	// lease.
	hotMisses = 4
	// walkSubdirs is the number of a directory's subdirectories with misses in one window, from which the mount
	// assumes that a program such as git status or du walks the whole tree.
	walkSubdirs = 3

	// The time for which a contended directory gets no lease doubles with each conflict.
	minBackoff, maxBackoff = 125 * time.Millisecond, 16 * time.Second
	maxDemands             = 1 << 14

	// surveyPatience bounds the wait of a call for a survey. For example, a lookup needs only the
	// namespace, but its survey also fetches sizes from a data group that may be down. Meanwhile
	// the lookup holds the kernel's lock on the directory.
	surveyPatience = 500 * time.Millisecond
	// pathsDelay is how long Want collects directories, so that the directories share one Lease and
	// one sync.
	pathsDelay = 10 * time.Millisecond
	// pathsInterval is the least time between two Lease operations for Want. A program such as tar
	// is in a new directory every few milliseconds, and a sync for each directory would cost more
	// than the lease saves in lookups.
	pathsInterval = 250 * time.Millisecond
)

// Missed reports that a read has no lease for the claim c. parent is the directory that has c.Dir
// as an entry, or 0 if the caller does not know it. If c.Dir is worth a lease, Missed starts a
// survey and waits for it for up to 500 ms. Missed reports no error: the caller asks Remaining
// again, and otherwise reads from a replica.
func (h *Holder) Missed(ctx index.Scope, c namespace.Claim, parent ids.Ino) {
	if s := h.countMiss(c, parent); s != nil {
		_ = ctx.Wait(func(ctx context.Context) error {
			if left := s.began + surveyPatience - h.cfg.Monotonic(); left > 0 {
				h.tasks.Select(ctx, left, s.done, nil, nil)
			}
			return nil
		})
	}
}

// countMiss returns the survey that is likely to bring the lease, or nil.
func (h *Holder) countMiss(c namespace.Claim, parent ids.Ino) *survey {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.wantedLocked(c) == 0 && h.leases[c.Dir] == nil {
		return nil
	}
	for _, s := range h.surveys {
		if s.top == c.Dir || s.tree && s.top == parent {
			return s
		}
	}
	if h.wantedLocked(c) == 0 {
		return nil
	}
	if parent != 0 && parent != c.Dir {
		if above := h.demandLocked(parent); len(above.subdirs) < walkSubdirs && !slices.Contains(above.subdirs, c.Dir) {
			above.subdirs = append(above.subdirs, c.Dir)
			if len(above.subdirs) == walkSubdirs {
				from := trail{previous: above.subdirs[walkSubdirs-2], current: c.Dir}
				return h.startSurveyLocked(&survey{top: parent, tree: true, from: from, files: true})
			}
		}
	}
	d := h.demandLocked(c.Dir)
	d.files = d.files || c.For != c.Dir
	d.misses++
	if d.misses < hotMisses {
		return nil
	}
	d.misses = 0
	return h.startSurveyLocked(&survey{top: c.Dir, files: d.files})
}

// demandLocked returns the demand for a directory in the current window.
func (h *Holder) demandLocked(dir ids.Ino) *demand {
	d := h.demands[dir]
	now := h.cfg.Monotonic()
	if d == nil {
		if len(h.demands) >= maxDemands {
			clear(h.demands)
		}
		d = &demand{since: now}
		h.demands[dir] = d
	}
	if now-d.since > demandWindow {
		d.since = now
		d.misses = 0
		d.files = false
		d.subdirs = nil
		d.walked = 0
	}
	return d
}

// backOffLocked keeps the mount from asking for a claim again soon. Without the pause, a reader of
// a directory that another mount keeps changing would make each change pay for a recall.
func (h *Holder) backOffLocked(c namespace.Claim) {
	d := h.demandLocked(c.Dir)
	now := h.cfg.Monotonic()
	if now-d.retryAt > maxBackoff {
		d.backoff = 0
	}
	if now >= d.retryAt {
		d.backoff = min(max(2*d.backoff, minBackoff), maxBackoff)
		d.contended = 0
		d.retryAt = now + d.backoff
	}
	d.contended |= c.Parts
}

// wantedLocked returns the parts of a claim that the mount lacks and may ask for.
func (h *Holder) wantedLocked(c namespace.Claim) namespace.Parts {
	if h.cfg.Disabled || h.cfg.Monotonic() < h.refusedUntil || h.delegation.has(c.Dir) {
		return 0
	}
	if l := h.leases[c.Dir]; l != nil {
		c.Parts &^= l.parts
	}
	if d := h.demands[c.Dir]; d != nil && h.cfg.Monotonic() < d.retryAt {
		c.Parts &^= d.contended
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
			h.startLocked(&h.pathTaker)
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
