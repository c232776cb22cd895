package kcache

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// dentryLeases tracks the directory names that the kernel may briefly cache (U15). The kernel looks
// up every path component; most are directories, which rarely move.
//
// A dentry lease cannot be revoked: invalidating a name takes the parent directory's lock, which a
// call that is waiting for this node may hold. Instead, an operation that removes the name is not
// acknowledged or published until the lease expires. That stalls this node, and thus every writer.
// So leases are short, are granted only for hot names, and are suspended for a while after a stall.
//
// The term starts when the calling thread consumes the reply, which may be late on a busy machine.
// The thread's next request confirms that it has. That request follows immediately, because a reply
// with a lease has no valid attributes.
type dentryLeases struct {
	tick        time.Duration       // resolution of the kernel's clock
	clock       func() time.Time    // time.Now
	sleep       func(time.Duration) // time.Sleep
	beforeSleep func()              // hands off the reader slot that the goroutine may hold
	count       atomic.Int32        // len(unconfirmed)

	mu           sync.Mutex // not held while sleeping
	expiry       map[Name]time.Time
	unconfirmed  map[uint32]unconfirmedLease // by thread
	backoffUntil time.Time                   // no leases are granted before this time
}

// unconfirmedLease is a lease whose reply the calling thread may not have consumed yet.
type unconfirmedLease struct {
	entry Name
	sent  time.Time
}

// lookupRate counts a directory's recent lookups. It is guarded by dentryLeases.mu.
type lookupRate struct {
	since             time.Time // start of the current window
	current, previous int       // lookups per window
}

const (
	dentryLeaseTerm = 10 * time.Millisecond
	// maxReplyDelay is the assumed bound on how long a thread takes to consume a reply.
	maxReplyDelay = 100 * time.Millisecond
	// A name is hot if it has more than hotLookups lookups in two adjacent windows. A name whose
	// leases are in use exceeds that. rm -r, which would have to wait for the lease, looks up each
	// directory only four times.
	rateWindow = 50 * time.Millisecond
	hotLookups = 6
	// backoffFactor is the ratio of the backoff to the stall before it, so that stalls take at most
	// 1/16 of the time.
	backoffFactor   = 16
	maxDentryLeases = 1024
)

func newDentryLeases(beforeSleep func()) *dentryLeases {
	l := &dentryLeases{
		tick: 10 * time.Millisecond, clock: time.Now, sleep: time.Sleep, beforeSleep: beforeSleep,
		expiry: map[Name]time.Time{}, unconfirmed: map[uint32]unconfirmedLease{},
	}
	var res unix.Timespec
	if unix.ClockGetres(unix.CLOCK_MONOTONIC_COARSE, &res) == nil {
		l.tick = time.Duration(res.Nano())
	}
	return l
}

// lifetime returns how long the kernel may use a name after consuming the reply. It rounds the term
// up to ticks and includes the last tick.
func (l *dentryLeases) lifetime() time.Duration { return dentryLeaseTerm + 2*l.tick }

// grant returns the lease term for a directory name that a thread looks up, usually 0. current must
// report whether no namespace operation was acknowledged since the name was read.
func (l *dentryLeases) grant(n *Inode, at Name, thread uint32, current func() bool) time.Duration {
	now := l.clock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if n.lookupRate == nil {
		n.lookupRate = new(lookupRate)
	}
	if !n.lookupRate.record(now) || thread == 0 || now.Before(l.backoffUntil) || !l.hasCapacityLocked(now) ||
		!current() {
		return 0
	}
	l.unconfirmed[thread] = unconfirmedLease{at, now}
	l.count.Store(int32(len(l.unconfirmed)))
	return dentryLeaseTerm
}

// record counts a lookup and reports whether the name is hot.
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

// onRequest confirms the lease, if any, in the previous reply to a thread that has sent another request.
func (l *dentryLeases) onRequest(thread uint32) {
	if l.count.Load() == 0 || thread == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if u, ok := l.unconfirmed[thread]; ok {
		l.expiry[u.entry] = l.clock().Add(l.lifetime())
		delete(l.unconfirmed, thread)
		l.count.Store(int32(len(l.unconfirmed)))
	}
}

// awaitExpiry waits until the leases on names have expired, or every lease if all is set.
func (l *dentryLeases) awaitExpiry(names []Name, all bool) {
	began := l.clock()
	now := began
	left := l.remaining(names, all, now)
	if left > 0 {
		l.beforeSleep()
	}
	for ; left > 0; left = l.remaining(names, all, now) {
		l.sleep(min(left, l.tick)) // a confirmation may shorten the wait
		now = l.clock()
	}
	if paused := now.Sub(began); paused > 0 {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.backoffUntil = now.Add(backoffFactor * paused)
	}
}

// leased reports whether a name has an unexpired lease.
func (l *dentryLeases) leased(at Name) bool {
	return l.remaining([]Name{at}, false, l.clock()) > 0
}

// remaining returns the time until the existing leases on names expire, or every lease if all is
// set.
func (l *dentryLeases) remaining(names []Name, all bool, now time.Time) (left time.Duration) {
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
