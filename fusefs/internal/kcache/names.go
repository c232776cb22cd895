package kcache

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/tasks"
	"dfs/namespace"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
)

// nameTable records the names that the kernel may cache under the mount's directory leases. The
// part Paths of a lease covers the names of subdirectories, and the part Listing covers all other
// names, present or absent.
//
// The mount cannot wait for the invalidation of a name before it answers a recall. Suppose that
// mounts A and B each rename something in the same directory. Each kernel holds the directory's
// lock while its mount waits for the other mount's answer. An invalidation needs that lock, so
// neither mount would ever answer. A term is therefore of one of two kinds.
//
// A short term is waited out, before the mount answers a recall or removes the name itself (U15).
// Only the names of frequently used directories get short terms, and after such a wait no name gets
// a short term for a while. The term starts when the calling thread consumes the reply, which may
// be late on a busy machine. So the mount counts the term from the thread's next request. That
// request follows at once, because the reply gives the attributes no term.
//
// A long term is Config.TTL. A recall invalidates the name, but waits for the invalidation for at
// most recallPatience (U16).
type nameTable struct {
	cfg      *Config
	long     namespace.Parts // the parts whose names get long terms
	tick     time.Duration   // resolution of the kernel's clock
	removals atomic.Int32    // operations of this mount between their wait and their submission
	count    atomic.Int32    // len(unconfirmed)
	wake     chan struct{}
	flushMu  state.Mutex // held while invalidations are sent

	mu           sync.Mutex                               // not held while sleeping
	given        map[namespace.Claim]map[string]time.Time // when the kernel last got each name
	size         int                                      // number of names in given
	unconfirmed  map[uint32]unconfirmedWarranty           // by thread
	backoffUntil time.Time                                // no short terms are granted before this time
	stale        map[Name]staleName                       // to be invalidated
	again        map[Name]time.Time                       // to be invalidated once more, with staleName.given; see repeatFor
	flushed      chan struct{}                            // closed once the names that are now in stale have been invalidated
}

type staleName struct {
	given   time.Time // zero if no reply with the name can be under way
	removed bool      // everything below the name is stale too
}

// unconfirmedWarranty is a warranty whose reply the calling thread may not have consumed yet.
type unconfirmedWarranty struct {
	entry Name
	sent  time.Time
}

// lookupRate counts a directory's recent lookups. It is guarded by nameTable.mu.
type lookupRate struct {
	since             time.Time // start of the current window
	current, previous int       // lookups per window
}

const (
	shortNameTerm = 10 * time.Millisecond
	// maxReplyDelay is the assumed bound on how long a thread takes to consume a reply.
	maxReplyDelay = 100 * time.Millisecond
	// A name is hot if it has more than hotLookups lookups in two adjacent windows. A name in
	// constant use stays hot, because the kernel looks it up again after each short term. rm -r
	// looks up each directory only four times, so its rmdir(2) never waits for a term.
	rateWindow = 50 * time.Millisecond
	hotLookups = 6
	// backoffFactor is the ratio of the backoff to the stall before it, so that stalls take at most
	// 1/16 of the time.
	backoffFactor = 16
	maxShortNames = 1024
	maxLongNames  = 1 << 17

	// recallPatience bounds the wait of a recall for invalidations. The bound is low, because the
	// namespace bans a holder that often answers slowly.
	recallPatience = 20 * time.Millisecond
	// repeatFor is for how long after its reply the mount keeps invalidating a stale name. The
	// kernel revalidates a name without the directory's lock. So if a thread consumes its reply
	// after the invalidation, the name gets its whole term back.
	repeatFor = 10 * maxReplyDelay
)

func newNameTable(cfg *Config) *nameTable {
	l := &nameTable{
		cfg: cfg, tick: 10 * time.Millisecond, wake: make(chan struct{}, 1),
		given: map[namespace.Claim]map[string]time.Time{}, unconfirmed: map[uint32]unconfirmedWarranty{},
		stale: map[Name]staleName{}, again: map[Name]time.Time{}, flushed: make(chan struct{}),
	}
	if cfg.TTL > 0 {
		l.long = namespace.Paths | namespace.Listing
	}
	var res unix.Timespec
	if unix.ClockGetres(unix.CLOCK_MONOTONIC_COARSE, &res) == nil {
		l.tick = time.Duration(res.Nano())
	}
	return l
}

// lifetime returns how long the kernel may use a name after consuming the reply. The kernel rounds
// the term up to ticks, and includes the last tick.
func (l *nameTable) lifetime() time.Duration { return shortNameTerm + 2*l.tick }

// grantShort returns the term for a directory name that a thread looks up, usually 0. validFor must
// return for how long the name cannot change without a call of awaitExpiry.
func (l *nameTable) grantShort(n *Inode, at Name, thread uint32, validFor func() time.Duration) time.Duration {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if n.lookupRate == nil {
		n.lookupRate = new(lookupRate)
	}
	if !n.lookupRate.record(now) || thread == 0 || now.Before(l.backoffUntil) || !l.hasCapacityLocked(now) ||
		l.removals.Load() > 0 || validFor() < maxReplyDelay+l.lifetime() {
		return 0
	}
	l.unconfirmed[thread] = unconfirmedWarranty{at, now}
	l.count.Store(int32(len(l.unconfirmed)))
	return shortNameTerm
}

// record counts a lookup and reports whether the name is hot.
func (p *lookupRate) record(now time.Time) bool {
	if d := now.Sub(p.since); d >= rateWindow {
		p.previous = p.current
		if d >= 2*rateWindow {
			p.previous = 0
		}
		p.since = now
		p.current = 0
	}
	p.current++
	return p.previous+p.current > hotLookups
}

func (l *nameTable) hasCapacityLocked(now time.Time) bool {
	limit := maxShortNames
	if l.long != 0 {
		limit += maxLongNames
	}
	if l.size+len(l.unconfirmed) < limit {
		return true
	}
	l.scanShortLocked(now, func(Name, time.Duration) {})
	for thread, u := range l.unconfirmed {
		if u.sent.Add(maxReplyDelay + l.lifetime()).Before(now) {
			delete(l.unconfirmed, thread)
		}
	}
	return l.size+len(l.unconfirmed) < limit
}

func (l *nameTable) addLocked(at Name, part namespace.Parts) {
	claim := namespace.Claim{Dir: at.Dir, Parts: part}
	if l.given[claim] == nil {
		l.given[claim] = map[string]time.Time{}
	}
	if _, ok := l.given[claim][at.Name]; !ok {
		l.size++
	}
	l.given[claim][at.Name] = time.Now()
}

// scanShortLocked calls fn with the rest of each confirmed short term, and forgets those that have ended.
func (l *nameTable) scanShortLocked(now time.Time, fn func(Name, time.Duration)) {
	if l.long&namespace.Paths != 0 {
		return
	}
	for claim, names := range l.given {
		if claim.Parts != namespace.Paths {
			continue
		}
		for name, given := range names {
			if left := l.lifetime() - now.Sub(given); left > 0 {
				fn(Name{Dir: claim.Dir, Name: name}, left)
			} else {
				delete(names, name)
				l.size--
			}
		}
		if len(names) == 0 {
			delete(l.given, claim)
		}
	}
}

// onRequest confirms the warranty, if any, in the previous reply to a thread that has sent another request.
func (l *nameTable) onRequest(thread uint32) {
	if l.count.Load() == 0 || thread == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if u, ok := l.unconfirmed[thread]; ok {
		l.addLocked(u.entry, namespace.Paths)
		delete(l.unconfirmed, thread)
		l.count.Store(int32(len(l.unconfirmed)))
	}
}

// awaitExpiry waits until the short terms of the names that match have expired.
func (l *nameTable) awaitExpiry(ctx context.Context, match func(Name) bool) {
	began := time.Now()
	now := began
	for left := l.remaining(match, now); left > 0; left = l.remaining(match, now) {
		state.WillWait(ctx)
		time.Sleep(min(left, l.tick)) // a confirmation may shorten the wait
		now = time.Now()
	}
	if paused := now.Sub(began); paused > 0 {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.backoffUntil = now.Add(backoffFactor * paused)
	}
}

// remaining returns the time until the short terms of the names that match expire.
func (l *nameTable) remaining(match func(Name) bool, now time.Time) (left time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.scanShortLocked(now, func(at Name, rest time.Duration) {
		if match(at) {
			left = max(left, rest)
		}
	})
	for _, u := range l.unconfirmed {
		if match(u.entry) {
			left = max(left, u.sent.Add(maxReplyDelay+l.lifetime()).Sub(now))
		}
	}
	return left
}

// grantLong returns the term for a name that a part of its directory covers, or 0. validFor must be positive only
// if the name cannot change without a call of recall or invalidate.
func (l *nameTable) grantLong(at Name, part namespace.Parts, validFor func() time.Duration) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.stale) >= maxLongNames || validFor() == 0 {
		return 0
	}
	// Make room. The kernel does not report which names it has dropped or is using, so any
	// directory will do.
	for claim := range l.given {
		if l.size < maxLongNames {
			break
		}
		l.recallLocked(claim)
	}
	l.addLocked(at, part)
	return l.cfg.TTL
}

// recallLocked schedules the invalidation of the names with long terms under a claim of one part,
// and reports whether there are any such names.
func (l *nameTable) recallLocked(claim namespace.Claim) bool {
	names := l.given[claim]
	if names == nil || claim.Parts&l.long == 0 {
		return false
	}
	for name, given := range names {
		l.markLocked(Name{Dir: claim.Dir, Name: name}, staleName{given: given})
	}
	l.size -= len(names)
	delete(l.given, claim)
	tasks.Poke(l.wake)
	return true
}

func (l *nameTable) markLocked(at Name, s staleName) {
	old := l.stale[at]
	if old.given.After(s.given) {
		s.given = old.given
	}
	l.stale[at] = staleName{s.given, s.removed || old.removed}
}

// recall ends the terms of the names under some claims.
func (l *nameTable) recall(ctx context.Context, claims []namespace.Claim) {
	recalled := map[namespace.Claim]bool{}
	found := false
	l.mu.Lock()
	for _, c := range claims {
		for _, part := range []namespace.Parts{namespace.Paths, namespace.Listing} {
			claim := namespace.Claim{Dir: c.Dir, Parts: c.Parts & part}
			recalled[claim] = true
			found = l.recallLocked(claim) || found
		}
	}
	flushed := l.flushed
	l.mu.Unlock()
	if found {
		select {
		case <-flushed:
		case <-time.After(recallPatience):
		}
	}
	l.awaitExpiry(ctx, func(at Name) bool { return recalled[namespace.Claim{Dir: at.Dir, Parts: namespace.Paths}] })
}

// invalidate schedules the invalidation of a name, whether the table has it or not. It does not block.
func (l *nameTable) invalidate(at Name, s staleName) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.markLocked(at, s)
	tasks.Poke(l.wake)
}

// run sends the scheduled invalidations until ctx ends.
func (l *nameTable) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.wake:
			l.flush(ctx)
		}
	}
}

// flush sends the scheduled invalidations. It may wait for any call in their directories.
func (l *nameTable) flush(ctx context.Context) {
	if l.flushMu.Lock(ctx) != nil {
		tasks.Poke(l.wake) // for the next run
		return
	}
	defer l.flushMu.Unlock()
	l.mu.Lock()
	stale := l.stale
	flushed := l.flushed
	l.stale = map[Name]staleName{}
	l.flushed = make(chan struct{})
	for at, s := range stale {
		if time.Since(s.given) < repeatFor {
			if len(l.again) == 0 {
				time.AfterFunc(maxReplyDelay, l.repeat)
			}
			l.again[at] = s.given
		}
	}
	l.mu.Unlock()
	defer close(flushed)
	for at, s := range stale {
		for _, id := range l.cfg.Nodes.IDs(at.Dir) {
			l.cfg.Kernel.InvalidateEntry(id, at.Name, s.removed)
		}
	}
}

// repeat schedules the invalidations that a late reply may have undone.
func (l *nameTable) repeat() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for at, given := range l.again {
		l.markLocked(at, staleName{given: given})
	}
	clear(l.again)
	tasks.Poke(l.wake)
}

// save returns the names that the next process must invalidate after a live upgrade. That process
// inherits no directory lease, so it would not hear of changes to those names.
func (l *nameTable) save() (names []SavedName) {
	l.repeat()
	l.mu.Lock()
	defer l.mu.Unlock()
	for claim := range l.given {
		l.recallLocked(claim)
	}
	for at, s := range l.stale {
		names = append(names, SavedName{at, s.removed})
	}
	return names
}
