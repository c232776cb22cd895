package verbs

import (
	"errors"
	"fmt"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
)

// localRegion is a region of this node that is registered for the peer to write to.
type localRegion struct {
	registration
	mem     []byte
	notice  notice
	revoked bool // a revoke notice has been queued
}

// drainingSource is a released source that stays registered until link.completed reaches until.
type drainingSource struct {
	source *source
	registration
	until uint64
}

// regionLookup is a query whether the peer has a region. A negative reply applies only to
// operations queued before the query.
type regionLookup struct {
	region  fabric.RegionID
	before  uint64 // the reply applies while link.dequeued is below this
	waiting bool
	absent  bool
}

// announce registers a region with the link and queues a notice for the peer.
func (l *link) announce(id fabric.RegionID, r *region) {
	if l.err != nil || len(r.mem) == 0 {
		return
	}
	reg, err := l.pair.register(r.mem, true)
	if err != nil {
		l.fail(fmt.Errorf("registering %d bytes: %w", len(r.mem), withMemlockHint(err)))
		return
	}
	k := reg.key()
	o := &localRegion{
		registration: reg,
		mem:          r.mem,
		notice:       notice{kind: noticeRegion, key: k.remote, id: id, addr: k.addr, size: uint64(len(r.mem))},
	}
	l.localRegions[id] = o
	l.notices = o.notice.append(l.notices)
}

// withMemlockHint adds a hint about RLIMIT_MEMLOCK if err is ENOMEM.
func withMemlockHint(err error) error {
	if errors.Is(err, syscall.ENOMEM) {
		return fmt.Errorf("%w (raise ulimit -l so that the rings can be locked in memory)", err)
	}
	return err
}

// revoke asks the peer to stop writing to a region. It reports whether the caller must call
// awaitRevoked.
func (l *link) revoke(id fabric.RegionID) bool {
	if l.err != nil || l.localRegions[id] == nil {
		return false
	}
	l.localRegions[id].revoked = true
	l.notices = notice{kind: noticeRevoke, id: id}.append(l.notices)
	l.pump()
	return l.err == nil
}

// awaitRevoked waits until the peer acknowledges a revocation or the link ends. It fails the link
// once RevokeTimeout has elapsed since revokedAt. It polls for completions itself, because the
// caller may be the link's reader.
func (l *link) awaitRevoked(id fabric.RegionID, revokedAt time.Time) {
	start := time.Now()
	for {
		l.p.mu.Lock()
		more := l.err == nil && l.poll(1)
		waiting := l.err == nil && l.localRegions[id] != nil
		if waiting && !more && time.Since(revokedAt) > l.f.cfg.RevokeTimeout {
			l.fail(fmt.Errorf("peer did not release region %#x within %v", uint64(id), l.f.cfg.RevokeTimeout))
			waiting = false
		}
		l.p.mu.Unlock()
		if !waiting {
			l.disconnectIfFailed()
			return
		}
		if time.Since(start) < l.f.cfg.Spin {
			runtime.Gosched()
		} else {
			time.Sleep(l.f.cfg.Spin) // acceptable because this happens only during view changes
		}
	}
}

func (l *link) addSource(s *source) {
	if l.err != nil {
		return
	}
	if reg, err := l.pair.register(s.mem, false); err == nil {
		l.sources[s] = reg // if registration fails, writes use the staging buffer instead
		s.refs.Add(1)
	}
}

// dropSource stops using s for new requests and deregisters it once the outstanding ones complete.
// If the last request is unsignalled, it posts an empty signalled one to learn when that happens.
func (l *link) dropSource(s *source) {
	reg := l.sources[s]
	if reg == nil {
		return
	}
	delete(l.sources, s)
	l.draining = append(l.draining, drainingSource{s, reg, l.posted})
	if l.signalled < l.posted && l.credits > 0 && l.posted-l.completed < uint64(len(l.ring)-1) {
		l.addRequest(request{op: opSend, imm: immCredits << immKindShift}, 0)
		l.signal(&l.reqs[len(l.reqs)-1])
		l.credits--
		l.post()
	}
	l.releaseDrained()
	l.pollSends()
}

// releaseDrained deregisters the released sources that have no outstanding requests.
func (l *link) releaseDrained() {
	for len(l.draining) > 0 && l.draining[0].until <= l.completed {
		s := l.draining[0]
		l.draining = l.draining[1:]
		err := s.close()
		s.source.unref()
		l.failOnError(err)
	}
}

// sourceKey returns the address and local key of src, if src is large enough to send in place and
// lies within a source.
func (l *link) sourceKey(src []byte) (k memoryKey, ok bool) {
	if len(src) <= copyMax {
		return k, false
	}
	addr := uint64(uintptr(unsafe.Pointer(unsafe.SliceData(src))))
	for s, reg := range l.sources {
		base := uint64(uintptr(unsafe.Pointer(unsafe.SliceData(s.mem))))
		if addr >= base && addr+uint64(len(src)) <= base+uint64(len(s.mem)) {
			k = reg.key()
			k.addr = addr
			return k, true
		}
	}
	return k, false
}

// handleNotice processes one notice from the peer (Q6).
func (l *link) handleNotice(n notice) error {
	switch n.kind {
	case noticeRegion:
		if len(l.remoteRegions) >= 1<<16 {
			return errs.New(errs.Corrupt, "peer announced too many regions")
		}
		l.remoteRegions[n.id] = n
		delete(l.rows, n.id)
		l.lookup.waiting = l.lookup.waiting && l.lookup.region != n.id
	case noticeRevoke:
		delete(l.remoteRegions, n.id)
		delete(l.rows, n.id)
		l.notices = notice{kind: noticeRevoked, id: n.id}.append(l.notices)
	case noticeRevoked:
		if reg := l.localRegions[n.id]; reg != nil {
			delete(l.localRegions, n.id)
			return reg.close()
		}
	case noticeLookup:
		if o := l.localRegions[n.id]; o != nil && !o.revoked {
			l.notices = o.notice.append(l.notices)
		} else {
			l.notices = notice{kind: noticeAbsent, id: n.id}.append(l.notices)
		}
	case noticeAbsent:
		if l.lookup.waiting && l.lookup.region == n.id {
			l.lookup.waiting = false
			l.lookup.absent = true
		}
	case noticeDiscarded:
		l.f.discarded.Add(uint64(n.id))
	}
	return nil
}
