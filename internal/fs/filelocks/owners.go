package filelocks

import (
	"context"
	"sync"
	"sync/atomic"

	"dfs/internal/fs/state"
)

// Owners is the set of owners that may hold locks on a file through this mount. The zero value is
// an empty set.
type Owners struct {
	count atomic.Int32 // len(all), for a lock-free fast path
	used  atomic.Bool  // the file has been locked since the kernel looked it up

	// releaseMu is held from when RELEASE removes an owner until the unlock is submitted. The
	// kernel derives an owner ID from the address of the open file, and reuses addresses. So a new
	// open file may request a lock under the same ID meanwhile. That request must wait, or the late
	// unlock would release the new lock.
	releaseMu state.Mutex

	mu  sync.Mutex
	all map[uint64]*Handle // the handle of each owner's latest request
}

// IsEmpty reports whether no owner may hold a lock. It takes no mutex.
func (l *Owners) IsEmpty() bool { return l.count.Load() == 0 }

// WasUsed reports whether the set has ever had an owner.
func (l *Owners) WasUsed() bool { return l.used.Load() }

// SetUsed restores the result of WasUsed after a live upgrade.
func (l *Owners) SetUsed(used bool) { l.used.Store(used) }

// lastUsing returns the owners whose latest request used h.
func (l *Owners) lastUsing(h *Handle) (owners []uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for owner, last := range l.all {
		if last == h {
			owners = append(owners, owner)
		}
	}
	return owners
}

func (l *Owners) add(ctx context.Context, owner uint64, h *Handle) {
	l.used.Store(true)
	if l.releaseMu.Lock(ctx) == nil { // fails only for a caller that will not get the lock
		defer l.releaseMu.Unlock()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.all == nil {
		l.all = map[uint64]*Handle{}
	}
	l.all[owner] = h
	l.count.Store(int32(len(l.all)))
}

// remove removes an owner and reports whether it was present.
func (l *Owners) remove(owner uint64) bool {
	return l.removeIf(owner, func(*Handle) bool { return true })
}

// restore puts back an owner whose unlock has failed, unless the owner has made a new request
// since.
func (l *Owners) restore(owner uint64, released *Handle) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, ok := l.all[owner]; !ok {
		l.all[owner] = released
		l.count.Store(int32(len(l.all)))
	}
}

// has reports whether owner is in the set.
func (l *Owners) has(owner uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, ok := l.all[owner]
	return ok
}

// usedOther reports whether owner is in the set, and its latest request used another handle than h.
func (l *Owners) usedOther(owner uint64, h *Handle) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	last, ok := l.all[owner]
	return ok && last != h
}

// removeLast removes an owner only if its latest request used the released handle. RELEASE arrives
// after close(2) has returned, so the process may already have reopened and relocked the file.
func (l *Owners) removeLast(owner uint64, released *Handle) bool {
	return l.removeIf(owner, func(last *Handle) bool { return last == released })
}

func (l *Owners) removeIf(owner uint64, match func(last *Handle) bool) bool {
	if l.IsEmpty() {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	last, ok := l.all[owner]
	if !ok || !match(last) {
		return false
	}
	delete(l.all, owner)
	l.count.Store(int32(len(l.all)))
	return true
}
