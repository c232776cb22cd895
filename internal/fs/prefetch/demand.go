package prefetch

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
}

const (
	// demandWindow is the time within which misses or reads count as those of one program.
	demandWindow = time.Second
	// hotMisses is the number of misses in a window that earns a lease. Taking a lease costs about
	// as many round trips, so a directory that is read only once or twice is cheaper without a
	// lease.
	hotMisses = 4
	// walkSubdirs is the number of a directory's subdirectories with misses in one window, from which the mount
	// assumes that a program such as git status or du walks the whole tree.
	walkSubdirs = 3

	maxDemands = 1 << 14

	// SurveyPatience bounds the wait of a call for a survey. For example, a lookup needs only the
	// namespace, but its survey also fetches sizes from a data group that may be down. Meanwhile
	// the lookup holds the kernel's lock on the directory.
	SurveyPatience = 500 * time.Millisecond
)

// Missed reports that a read has no lease for the claim c. parent is the directory that has c.Dir
// as an entry, or 0 if the caller does not know it. If c.Dir is worth a lease, Missed starts a
// survey and waits for it for up to SurveyPatience.
func (p *Prefetcher) Missed(ctx index.Scope, c namespace.Claim, parent ids.Ino) {
	if s := p.countMiss(c, parent); s != nil {
		_ = ctx.Wait(func(ctx context.Context) error {
			if left := s.began + SurveyPatience - p.cfg.Monotonic(); left > 0 {
				p.tasks.Select(ctx, left, s.done, nil, nil)
			}
			return nil
		})
	}
}

// countMiss returns the survey that is likely to bring the lease, or nil.
func (p *Prefetcher) countMiss(c namespace.Claim, parent ids.Ino) *survey {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.surveys {
		if s.expects(c.Dir, parent) {
			return s
		}
	}
	if !p.leases.Wants(c) {
		return nil
	}
	if parent != 0 && parent != c.Dir {
		if above := p.demandLocked(parent); len(above.subdirs) < walkSubdirs && !slices.Contains(above.subdirs, c.Dir) {
			above.subdirs = append(above.subdirs, c.Dir)
			if len(above.subdirs) == walkSubdirs {
				from := trail{previous: above.subdirs[walkSubdirs-2], current: c.Dir}
				return p.startSurveyLocked(&survey{top: parent, tree: true, from: from, files: true})
			}
		}
	}
	d := p.demandLocked(c.Dir)
	d.files = d.files || c.For != c.Dir
	d.misses++
	if d.misses < hotMisses {
		return nil
	}
	d.misses = 0
	return p.startSurveyLocked(&survey{top: c.Dir, files: d.files})
}

// demandLocked returns the demand for a directory in the current window.
func (p *Prefetcher) demandLocked(dir ids.Ino) *demand {
	d := p.demands[dir]
	now := p.cfg.Monotonic()
	if d == nil {
		if len(p.demands) >= maxDemands {
			clear(p.demands)
		}
		d = &demand{since: now}
		p.demands[dir] = d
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
