package fusefs

import (
	"context"
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// In a live upgrade, the node's next incarnation, usually a new binary, takes over the mount (U19):
//
//	old:  Pause --> the Store stops --> HandOver
//	new:                                TakeOver --> the Store starts --> Continue
//
// Applications see only a pause. Kernel cache leases are revoked or expire before the handover. The
// new Server sends the invalidations that the old one had pending, and those for the operations
// that the Store applies as it starts.

// Handover is the state that a Server passes to its successor.
type Handover struct {
	Connection int    // descriptor of the FUSE connection; closing the last one ends the mount
	State      []byte // encoded as HandoverFormat
	Suspended  bool   // the new Store has another replica, and may not report all changes; see Suspend
	Locked     bool   // an application holds a lock; not passed to a new binary

	waiting *waitingRoom // set by Hold
	standIn bool         // the old Server was one
}

// Pause blocks all applications on the mount, and returns once every completed request is durable
// on all replicas. Follow it with HandOver or Resume. If it fails, for example because ctx ends,
// the mount resumes by itself.
func (s *Server) Pause(ctx context.Context) error {
	select {
	case <-s.f.locks.ready:
	case <-ctx.Done():
		return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting for old locks to be released")
	}
	if s.cfg.StandIn != nil { // the node may stop instead of taking the mount back
		s.f.writeback.finalFlush(ctx)
	}
	s.stopWorkers()
	s.workers.Wait() // before quiescing: workers may wait for the kernel, and it for replies
	s.pauseMu.Lock()
	defer s.pauseMu.Unlock()
	if s.ctx.Err() != nil {
		return errUnmounted
	}
	s.f.locks.setPaused(true)
	s.f.calls.setPaused(true)
	err := s.loop.quiesce(ctx)
	if err == nil {
		select {
		case <-s.loop.done:
			err = errUnmounted
		default:
			err = s.f.flushForUpgrade(ctx)
		}
	}
	if err != nil {
		s.resumeLocked()
	}
	return err
}

var errUnmounted = errs.New(errs.Unavailable, "the filesystem was unmounted")

// Resume ends a pause without a handover.
func (s *Server) Resume() {
	s.pauseMu.Lock()
	defer s.pauseMu.Unlock()
	s.resumeLocked()
}

func (s *Server) resumeLocked() {
	s.f.locks.setPaused(false)
	s.f.calls.setPaused(false)
	s.startWorkers()
	if err := s.loop.resume(); err != nil {
		s.cfg.Logger.Error("failed to resume the mount after a pause", "error", err)
	}
}

// flushForUpgrade makes all buffered work durable, waits for background tasks, and ends all kernel
// cache leases.
func (f *filesystem) flushForUpgrade(ctx context.Context) error {
	f.atimes.flush(ctx)
	f.closes.flush(ctx)
	if err := f.coalescer.flush(ctx); err != nil {
		return err
	}
	if err := f.store.Sync(ctx); err != nil {
		return err
	}
	if err := f.tasks.Wait(ctx); err != nil {
		return err
	}
	if err := f.store.Sync(ctx); err != nil {
		return err
	}
	revoked := make(chan struct{})
	go func() { // may block on a page of an inode that the kernel is evicting
		defer close(revoked)
		f.attrLeases.onAcknowledge(ids.Namespace, nil)
	}()
	select {
	case <-revoked:
		return nil
	case <-ctx.Done():
		return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting for the kernel")
	}
}

// HandOver stops a paused Server but leaves the filesystem mounted. The Store must have stopped,
// because later events would be lost. The caller owns the returned descriptor.
func (s *Server) HandOver() (h Handover, err error) {
	if h.Connection, err = unix.FcntlInt(uintptr(s.fd), unix.F_DUPFD_CLOEXEC, 0); err != nil {
		return h, errs.Wrap(errs.IO, err, "duplicate the FUSE connection")
	}
	c := s.f.save()
	c.mount, c.handshake, c.requests = s.mount, s.loop.handshake, s.loop.handOver()
	h.State, h.Locked, h.standIn = c.encode(), c.hasLocks(), s.cfg.StandIn != nil
	h.Suspended = h.standIn || s.loop.storeErr() != nil
	return h, s.Wait()
}

// TakeOver returns a paused Server for a mount that was handed over. Call it before the Store
// starts, or with h.Suspended once the Store is current, and then Continue or Abandon. It takes
// ownership of h.Connection, so a failure ends the mount. The error is errs.NotSupported for an
// incompatible predecessor and errs.Corrupt for malformed state.
func TakeOver(cfg Config, h Handover) (*Server, error) {
	cfg = cfg.withDefaults()
	c, err := decodeUpgradeState(h.State)
	if err == nil {
		err = cfg.Validate()
	}
	if err != nil {
		h.Close()
		return nil, err
	}
	s := newServer(cfg, h.Connection)
	s.mount, s.missedOps, s.newOwner = c.mount, h.Suspended, h.standIn || cfg.StandIn != nil
	if h.waiting != nil {
		c.requests = h.waiting.leave()
	}
	if err = s.connect(); err == nil {
		if err = s.f.restore(&c); err == nil {
			err = s.loop.restore(c.handshake, c.requests)
		}
	}
	if err != nil {
		s.Abandon()
		return nil, err
	}
	s.registerCallbacks()
	return s, nil
}

// Continue starts serving a mount after TakeOver. The Store must be running.
func (s *Server) Continue() {
	if s.newOwner {
		s.workers.Go(func() { s.f.relockPrograms(s.ctx) })
	} else {
		close(s.f.locks.ready) // existing locks stay valid
	}
	if s.missedOps || !s.f.store.Local() { // the new Store does not know which keys the mount has read
		for sub := range s.f.store.DataShards() + 1 {
			s.f.onMissedOps(ids.Subgroup(sub))
		}
	}
	s.loop.prepare()
	go s.loop.monitorStalls()
	go s.finish()
	s.Resume()
}

// Abandon closes the connection after TakeOver, instead of Continue.
func (s *Server) Abandon() {
	s.cancel()
	s.f.attrLeases.close()
	s.unwatch()
	unix.Close(s.fd)
	if s.unreadable != nil {
		_ = unix.Munmap(s.unreadable)
	}
}

// save returns the state for the next Server. The mount must be quiescent.
func (f *filesystem) save() *upgradeState {
	c := &upgradeState{tickets: f.locks.tickets.Load()}
	handles := f.handles.save(c)
	f.nodes.save(c, handles)
	c.pins = f.history.Pins.Save()
	f.pages.mu.Lock()
	c.stale = slices.Collect(maps.Keys(f.pages.stale))
	f.pages.mu.Unlock()
	if t := f.notifier; t != nil {
		t.mu.Lock()
		c.changed = slices.Collect(maps.Keys(t.inos))
		for at, moved := range t.names {
			c.names = append(c.names, savedName{at, moved})
		}
		t.mu.Unlock()
	}
	return c
}

// save adds the handles to c and returns their numbers.
func (t *handleTable) save(c *upgradeState) map[*handle]uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	numbers := make(map[*handle]uint64, len(t.all))
	c.nextHandle = t.next
	for fh, h := range t.all {
		numbers[h] = fh
		c.handles = append(c.handles, h.save(fh))
	}
	return numbers
}

func (h *handle) save(number uint64) savedHandle {
	if h.dir == nil && h.n.live() {
		h.n.file().writes.idle() // collects the results
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	saved := savedHandle{number: number, node: h.n.id, flags: h.flags, direct: h.direct, appendOnly: h.appendOnly,
		maps: h.maps, failed: h.failed, locked: h.lockOwners}
	if h.runEpoch == h.n.file().endedRuns.Load() { // otherwise the run has ended
		saved.run = h.run
	}
	saved.synced = h.errorsSeen // quiescent, so pendingWrites.mu is not needed
	if d := h.dir; d != nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		saved.dir = &savedStream{dots: d.dots, at: d.at, next: d.next, last: d.last, marks: d.marks}
	}
	return saved
}

func (t *nodeTable) save(c *upgradeState, handles map[*handle]uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c.nextNode, c.released = t.next, slices.Collect(maps.Keys(t.released))
	add := func(n *node, newest bool) {
		u := n.file()
		c.nodes = append(c.nodes, savedNode{nodeKey: n.nodeKey, id: n.id, lookups: n.lookups, dentry: n.dentry,
			newest: newest, quota: n.quota.Load(), size: n.kernel.minSize.Load(), wasLocked: u.lockOwners.used.Load(),
			writeErrors: u.writes.writeErrors})
		u.lockOwners.mu.Lock()
		defer u.lockOwners.mu.Unlock()
		for owner, h := range u.lockOwners.all {
			c.lockOwners = append(c.lockOwners, savedLockOwner{n.id, owner, handles[h]})
		}
	}
	for _, older := range t.older {
		for _, n := range older {
			add(n, false)
		}
	}
	for _, n := range t.live {
		add(n, true)
	}
	for _, n := range t.byKey {
		add(n, true)
	}
}

// restore is the inverse of save. It must be called before any other use of f.
func (f *filesystem) restore(c *upgradeState) error {
	corrupt := func(what string, number uint64) error {
		return errs.New(errs.Corrupt, "restore mount state: inconsistent %s %d", what, number)
	}
	f.locks.tickets.Store(c.tickets)
	f.ruleChanges.Store(1) // makes every handle recheck flags and quotas
	if id, ok := f.nodes.restore(c); !ok {
		return corrupt("node", uint64(id))
	}
	f.handles.next = c.nextHandle
	for i := range c.handles {
		saved := &c.handles[i]
		n := f.nodes.byID(uint64(saved.node))
		if n == nil || saved.number >= c.nextHandle || f.handles.all[saved.number] != nil ||
			saved.dir == nil && (n.virtual() || !n.live() && saved.run != runNone) {
			return corrupt("handle", saved.number)
		}
		f.handles.all[saved.number] = f.restoreHandle(n, saved)
	}
	for _, l := range c.lockOwners {
		n, h := f.nodes.byID(uint64(l.node)), f.handles.all[l.handle]
		if n == nil || h == nil || h.n != n {
			return corrupt("locks of node", uint64(l.node))
		}
		lockers := &n.mutableFile().lockOwners
		if lockers.all == nil {
			lockers.all = map[uint64]*handle{}
		}
		lockers.all[l.owner] = h
		lockers.count.Store(int32(len(lockers.all)))
	}
	f.history.Pins.Restore(c.pins)
	for _, ino := range c.stale {
		f.pages.markStale(ino)
	}
	if t := f.notifier; t != nil {
		for _, ino := range c.changed {
			t.inos[ino] = struct{}{}
		}
		for _, n := range c.names {
			t.names[n.entryKey] = n.moved
		}
		t.wake <- struct{}{}
	}
	return nil
}

func (f *filesystem) restoreHandle(n *node, saved *savedHandle) *handle {
	n.opens++
	h := &handle{
		author: ids.Author{Node: f.store.Self(), UID: ids.UnknownUID},
		n:      n, flags: saved.flags, direct: saved.direct, appendOnly: saved.appendOnly, maps: saved.maps,
		failed: saved.failed, errorsSeen: saved.synced, lockOwners: saved.locked,
	}
	if saved.dir == nil && n.live() {
		n.mutableFile().remote.lastTruncate.Store(1) // another node may have truncated it during the pause
	}
	if n.kind == history.Historical {
		f.history.Pins.RestoreHandle(n.past(), &n.visits, saved.dir != nil)
	}
	if saved.run != runNone {
		h.advanceRunLocked(saved.run)
	}
	f.writeback.opened(h)
	if saved.maps {
		n.mutableFile().eof.mappers++
	}
	if d := saved.dir; d != nil {
		h.dir = f.newStream(n, saved.flags, d.dots)
		h.dir.at, h.dir.next, h.dir.last, h.dir.marks = d.at, d.next, d.last, d.marks
		if len(d.marks) == 0 {
			h.dir.at = 0 // the directory has not been read yet
		}
	}
	return h
}

// restore rebuilds the table. If the state is inconsistent, it returns the offending node ID and
// false.
func (t *nodeTable) restore(c *upgradeState) (wrong nodeID, ok bool) {
	t.next = max(c.nextNode, historicalBit)
	delete(t.live, t.root)
	delete(t.other, rootID)
	for i := range c.nodes {
		saved := &c.nodes[i]
		n := &node{nodeKey: saved.nodeKey, id: saved.id, lookups: saved.lookups, dentry: saved.dentry}
		ino := saved.id.liveIno()
		if saved.id == rootID {
			ino = t.root
		}
		if t.byID(uint64(saved.id)) != nil || n.live() && (saved.ino == 0 || saved.ino != ino) ||
			!n.live() && (saved.id&historicalBit == 0 || saved.id >= t.next) ||
			saved.newest && t.get(saved.nodeKey) != nil {
			return saved.id, false
		}
		n.quota.Store(saved.quota)
		n.kernel.minSize.Store(saved.size)
		if saved.wasLocked {
			n.mutableFile().lockOwners.used.Store(true)
		}
		if saved.writeErrors != (writeErrors{}) {
			n.mutableFile().writes.writeErrors = saved.writeErrors
		}
		switch {
		case !n.live():
			t.byKey[n.nodeKey] = n
			t.other[n.id] = n
		case !saved.newest:
			t.retire(n)
		default:
			t.live[n.ino] = n
			if n.id != nodeID(n.ino) {
				t.other[n.id] = n
			}
		}
	}
	for _, ino := range c.released {
		t.released[ino] = struct{}{}
	}
	return rootID, t.byID(uint64(rootID)) != nil
}
