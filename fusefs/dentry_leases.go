package fusefs

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// leases are names of directories that the kernel may use for a moment without asking (U15). It looks up every step of a path;
// most steps are directories, and those seldom move.
//
// A lease cannot be taken back: to be told to forget a name the kernel waits for the lock of the directory around it, which may
// be held by a call that waits for this node. So it runs out, and an operation that takes the name away is not acknowledged or
// published before that. This node pauses meanwhile, and with it everybody who writes. Therefore leases are short, are
// given only for names that are asked for all the time, and rest for a while after they have cost something.
//
// The kernel counts from when the thread that asked takes the answer, which may be late on a busy machine. It has taken it when
// it makes its next request. That follows at once, for with a lease it gets no attributes, and needs them.
type dentryLeases struct {
	tick        time.Duration       // of the kernel's clock
	clock       func() time.Time    // time.Now
	sleep       func(time.Duration) // time.Sleep
	beforeSleep func()              // called before pausing: the goroutine may be one that reads requests
	count       atomic.Int32        // how many are in untaken

	mu           sync.Mutex // not held while pausing
	expiry       map[entryKey]time.Time
	unconfirmed  map[uint32]unconfirmedLease // by thread
	backoffUntil time.Time                   // none are given before
}

// untaken is a lease whose answer the thread that asked may not have taken.
type unconfirmedLease struct {
	entry entryKey
	sent  time.Time
}

// pace is how often a directory was looked up lately. It is guarded by leases.mu.
type lookupRate struct {
	since             time.Time // when the present span began
	current, previous int       // in this span, and in the one before
}

const (
	dentryLeaseTerm = 10 * time.Millisecond
	// takenWithin is how long a thread may take to see its answer, if it asks for nothing else.
	maxReplyDelay = 100 * time.Millisecond
	// Names are leased that are looked up more than often times in one or two spans. One whose leases are used makes more than that;
	// rm -r looks each directory up four times, and would have to wait for the lease.
	rateWindow = 50 * time.Millisecond
	hotLookups = 6
	// restFactor is how much longer than a pause no leases are given after it: they cost a sixteenth of the time at most.
	backoffFactor   = 16
	maxDentryLeases = 1024
)

func newDentryLeases() *dentryLeases {
	l := &dentryLeases{tick: 10 * time.Millisecond, clock: time.Now, sleep: time.Sleep, beforeSleep: func() {}, expiry: map[entryKey]time.Time{}, unconfirmed: map[uint32]unconfirmedLease{}}
	var res unix.Timespec
	if unix.ClockGetres(unix.CLOCK_MONOTONIC_COARSE, &res) == nil {
		l.tick = time.Duration(res.Nano())
	}
	return l
}

// span is how long the kernel may use a name that it has taken: it rounds up to ticks, and the one in which that ends counts.
func (l *dentryLeases) lifetime() time.Duration { return dentryLeaseTerm + 2*l.tick }

// give returns for how long the kernel may use the name of a directory that a thread looks up; mostly that is 0. Current says that
// no operation on names was acknowledged since what is answered was read.
func (l *dentryLeases) grant(n *node, at entryKey, thread uint32, current func() bool) time.Duration {
	now := l.clock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if n.lookupRate == nil {
		n.lookupRate = new(lookupRate)
	}
	if !n.lookupRate.record(now) || thread == 0 || now.Before(l.backoffUntil) || !l.hasCapacityLocked(now) || !current() {
		return 0
	}
	l.unconfirmed[thread] = unconfirmedLease{at, now}
	l.count.Store(int32(len(l.unconfirmed)))
	return dentryLeaseTerm
}

// often counts a lookup, and says whether there are many.
func (p *lookupRate) record(now time.Time) bool {
	if d := now.Sub(p.since); d >= rateWindow {
		p.previous = p.current
		if d >= 2*rateWindow {
			p.previous = 0
		}
		p.since, p.current = now, 0
	}
	p.current++
	return p.previous+p.current > hotLookups
}

func (l *dentryLeases) hasCapacityLocked(now time.Time) bool {
	if len(l.expiry)+len(l.unconfirmed) < maxDentryLeases {
		return true
	}
	for at, end := range l.expiry {
		if end.Before(now) {
			delete(l.expiry, at)
		}
	}
	for thread, u := range l.unconfirmed {
		if u.sent.Add(maxReplyDelay + l.lifetime()).Before(now) {
			delete(l.unconfirmed, thread)
		}
	}
	return len(l.expiry)+len(l.unconfirmed) < maxDentryLeases
}

// asked is told of each request before it is served: its thread has taken the answer before.
func (l *dentryLeases) onRequest(h header) {
	if l.count.Load() == 0 || h.thread == 0 || h.isBackground() {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if u, ok := l.unconfirmed[h.thread]; ok {
		l.expiry[u.entry] = l.clock().Add(l.lifetime())
		delete(l.unconfirmed, h.thread)
		l.count.Store(int32(len(l.unconfirmed)))
	}
}

// runOut returns when no lease of the names is left; all says that any name may be meant.
func (l *dentryLeases) awaitExpiry(names []entryKey, all bool) {
	began := l.clock()
	now := began
	left := l.remaining(names, all, now)
	if left > 0 {
		l.beforeSleep()
	}
	for ; left > 0; left = l.remaining(names, all, now) {
		l.sleep(min(left, l.tick)) // an answer may be taken meanwhile, and then it ends sooner
		now = l.clock()
	}
	if paused := now.Sub(began); paused > 0 {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.backoffUntil = now.Add(backoffFactor * paused)
	}
}

// leased reports whether the kernel may use a name without asking.
func (l *dentryLeases) leased(at entryKey) bool {
	return l.remaining([]entryKey{at}, false, l.clock()) > 0
}

// left returns after how long there are no leases of the names, if none are given.
func (l *dentryLeases) remaining(names []entryKey, all bool, now time.Time) (left time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, at := range names {
		left = max(left, l.expiry[at].Sub(now))
	}
	if all {
		for _, end := range l.expiry {
			left = max(left, end.Sub(now))
		}
	}
	for _, u := range l.unconfirmed {
		if all || slices.Contains(names, u.entry) {
			left = max(left, u.sent.Add(maxReplyDelay+l.lifetime()).Sub(now))
		}
	}
	return left
}
