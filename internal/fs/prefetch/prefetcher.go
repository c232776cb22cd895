package prefetch

import (
	"context"
	"sync"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards/router"
)

// Leases is what a Prefetcher needs of a lease.Holder. Wants and Held must not block or call the
// Prefetcher.
type Leases interface {
	// Wants reports whether the mount lacks some part of a claim, and may ask for that part.
	Wants(namespace.Claim) bool
	// Held returns the lease on a directory, or the zero Lease.
	Held(dir ids.Ino) Lease
	// Take asks for leases, and returns when the mount has them or has given up.
	Take(context.Context, []namespace.Claim)
}

// A Lease is what the mount holds of one directory.
type Lease struct {
	Parts namespace.Parts
	// Mark is the router's position just after the grant of Contents. The cached rows of a data shard
	// count only if the router has read them later.
	Mark router.Mark
}

// Config configures a Prefetcher. All fields but Scheduler are required.
type Config struct {
	Router    *router.Router
	Leases    Leases
	Shards    int // number of data shards
	Monotonic func() time.Duration
	Scheduler *tasks.Scheduler // nil for the Go runtime
}

// A Prefetcher makes the guesses of one mount. It is safe for concurrent use.
type Prefetcher struct {
	cfg    Config
	router *router.Router
	leases Leases
	tasks  *tasks.Scheduler

	mu           sync.Mutex // not held while blocking
	changed      tasks.Signal
	demands      map[ids.Ino]*demand
	surveys      []*survey // that are under way
	small        smallFiles
	fetchedBytes uint64

	samples  map[ids.Ino]*sample // by directory with a lease on Contents
	walked   []ids.Ino           // up to walkSubdirs directories in which readers have lately asked for rights
	walkedAt time.Duration
}

// New returns a Prefetcher.
func New(cfg Config) *Prefetcher {
	return &Prefetcher{
		cfg: cfg, router: cfg.Router, leases: cfg.Leases, tasks: cfg.Scheduler,
		demands: map[ids.Ino]*demand{}, samples: map[ids.Ino]*sample{},
		small: smallFiles{files: map[ids.Ino]*smallFile{}},
	}
}

// Stats returns the bytes that count towards the limit for small files at present, and the bytes of
// all small files that have been asked for ahead of their reads.
func (p *Prefetcher) Stats() (kept int, fetched uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.small.bytes, p.fetchedBytes
}

// Forget must be called once the mount has given up claims.
func (p *Prefetcher) Forget(claims []namespace.Claim) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range claims {
		if c.Parts&namespace.Contents != 0 {
			p.small.forgetDir(c.Dir, p.cfg.Monotonic())
			delete(p.samples, c.Dir)
		}
	}
}
