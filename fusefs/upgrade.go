package fusefs

import (
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/errs"
	"dfs/internal/ids"
)

// A mount outlives the Server that serves it if another one takes over (U19): another life of the node, most often in another program.
//
//	old:  Pause --> the Store ends --> HandOver
//	new:                                  TakeOver --> the Store begins --> Continue
//
// To programs at the mount that is a pause. What the kernel may use without asking is taken back before it, or runs out; what the old
// one was still to tell it, and what the Store hears of when it begins, the new one tells it.

// Handover is what one Server of a mount leaves to the next.
type Handover struct {
	Connection int    // a descriptor of the connection to the kernel: the mount ends when all of them are closed
	State      []byte // of format HandoverFormat
}

// Pause has all programs at the mount wait, and returns when everything that was answered is on persistent storage everywhere. On an error
// they go on.
func (s *Server) Pause(ctx context.Context) error {
	select {
	case <-s.f.locks.ready:
	case <-ctx.Done():
		return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting until locks can be had")
	}
	s.stopWorkers()
	s.workers.Wait() // they may wait for the kernel, which may wait for answers
	s.pauseMu.Lock()
	defer s.pauseMu.Unlock()
	if s.ctx.Err() != nil {
		return errUnmounted
	}
	s.f.locks.setPaused(true)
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

// Resume ends a pause after which nobody takes over.
func (s *Server) Resume() {
	s.pauseMu.Lock()
	defer s.pauseMu.Unlock()
	s.resumeLocked()
}

func (s *Server) resumeLocked() {
	s.f.locks.setPaused(false)
	s.startWorkers()
	if err := s.loop.resume(); err != nil {
		s.cfg.Logger.Error("the mount does not go on after a pause", "error", err)
	}
}

// settle returns when nothing that was answered is under way any more, and the kernel may use nothing without asking.
func (f *filesystem) flushForUpgrade(ctx context.Context) error {
	f.atimes.flush(ctx)
	f.closes.flush(ctx)
	if err := f.coalescer.flush(ctx); err != nil {
		return err
	}
	if err := f.store.Sync(ctx); err != nil {
		return err
	}
	poll := time.NewTicker(quiescePollInterval)
	defer poll.Stop()
	for f.errands.Load() > 0 {
		select {
		case <-poll.C:
		case <-ctx.Done():
			return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting until files are closed")
		}
	}
	if err := f.store.Sync(ctx); err != nil {
		return err
	}
	revoked := make(chan struct{})
	go func() { // the kernel may wait for a page of a file that it is just dropping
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

// HandOver ends a Server that pauses, but not the mount. The Store must have ended: what it told of afterwards would be lost.
func (s *Server) HandOver() (h Handover, err error) {
	if h.Connection, err = unix.FcntlInt(uintptr(s.fd), unix.F_DUPFD_CLOEXEC, 0); err != nil {
		return h, errs.Wrap(errs.IO, err, "keep the connection to the kernel")
	}
	c := s.f.save()
	c.mount, c.handshake, c.requests = s.mount, s.loop.handshake, s.loop.handOver()
	h.State = c.encode()
	return h, s.Wait()
}

// TakeOver returns a Server for a mount that another one has left, which it owns from now on: if it fails the mount ends. It must be called before the Store
// begins. Programs wait until Continue is called.
func TakeOver(cfg Config, h Handover) (*Server, error) {
	cfg = cfg.withDefaults()
	c, err := decodeUpgradeState(h.State)
	if err == nil {
		err = cfg.Validate()
	}
	if err != nil {
		unix.Close(h.Connection)
		return nil, err
	}
	s := newServer(cfg, h.Connection)
	s.mount = c.mount
	if err = s.connect(); err == nil {
		if err = s.f.restore(&c); err == nil {
			err = s.loop.restore(c.handshake, c.requests)
		}
	}
	if err != nil {
		s.GiveUp()
		return nil, err
	}
	s.registerCallbacks()
	return s, nil
}

// Continue has the programs at a mount that was taken over go on. The Store must be there.
func (s *Server) Continue() {
	close(s.f.locks.ready) // those of before are held still
	s.loop.prepare()
	go s.loop.monitorStalls()
	go s.finish()
	s.Resume()
}

// GiveUp ends a mount that was taken over, instead of Continue.
func (s *Server) GiveUp() {
	s.cancel()
	s.f.attrLeases.close()
	s.unwatch()
	unix.Close(s.fd)
	if s.unreadable != nil {
		_ = unix.Munmap(s.unreadable)
	}
}

// carry returns what the filesystem knows that the next one must know. Nothing may be under way.
func (f *filesystem) save() *upgradeState {
	c := &upgradeState{tickets: f.locks.tickets.Load()}
	handles := f.handles.save(c)
	f.nodes.save(c, handles)
	f.pins.save(c)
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

// carry returns the numbers of the handles.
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
		h.n.file().writes.idle() // takes the results
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	saved := savedHandle{number: number, node: h.n.id, flags: h.flags, direct: h.direct, appendOnly: h.appendOnly, maps: h.maps,
		failed: h.failed, locked: h.lockOwners}
	if h.runEpoch == h.n.file().endedRuns.Load() { // else it is over
		saved.run = h.run
	}
	saved.synced = h.errorsSeen // nothing is under way, so nobody changes it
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
		c.nodes = append(c.nodes, savedNode{nodeKey: n.nodeKey, id: n.id, lookups: n.lookups, dentry: n.dentry, newest: newest,
			quota: n.quota.Load(), size: n.kernel.minSize.Load(), wasLocked: u.lockOwners.used.Load(), writeErrors: u.writes.writeErrors})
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

// adopt takes over what another filesystem has left. It is called before anything else.
func (f *filesystem) restore(c *upgradeState) error {
	corrupt := func(what string, number uint64) error {
		return errs.New(errs.Corrupt, "what is known of the mount contradicts itself: %s %d", what, number)
	}
	f.locks.tickets.Store(c.tickets)
	f.ruleChanges.Store(1) // nobody knows how many there were
	if id, ok := f.nodes.restore(c); !ok {
		return corrupt("node", uint64(id))
	}
	f.handles.next = c.nextHandle
	for i := range c.handles {
		saved := &c.handles[i]
		n := f.nodes.byID(uint64(saved.node))
		if n == nil || saved.number >= c.nextHandle || f.handles.all[saved.number] != nil || saved.dir == nil && (n.virtual() || !n.live() && saved.run != runNone) {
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
	f.pins.restore(c)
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
	h := &handle{n: n, flags: saved.flags, direct: saved.direct, appendOnly: saved.appendOnly, maps: saved.maps, failed: saved.failed, errorsSeen: saved.synced, lockOwners: saved.locked}
	if saved.dir == nil && n.live() {
		n.mutableFile().remote.lastTruncate.Store(1) // others may have cut it meanwhile
	}
	if n.kind == kindHistorical {
		f.pins.restoreHandle(n, saved.dir != nil)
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
			h.dir.at = 0 // it was not read
		}
	}
	return h
}

// adopt returns the number of a node that cannot be, if there is one.
func (t *nodeTable) restore(c *upgradeState) (wrong nodeID, ok bool) {
	t.next = max(c.nextNode, historicalBit)
	delete(t.live, ids.RootIno)
	for i := range c.nodes {
		saved := &c.nodes[i]
		n := &node{nodeKey: saved.nodeKey, id: saved.id, lookups: saved.lookups, dentry: saved.dentry}
		if t.byID(uint64(saved.id)) != nil || n.live() && (saved.ino == 0 || saved.id.liveIno() != saved.ino) || !n.live() && (saved.id&historicalBit == 0 || saved.id >= t.next) ||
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
	root := nodeID(ids.RootIno)
	return root, t.byID(uint64(root)) != nil
}
