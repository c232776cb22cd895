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
	case <-s.f.locks.begun:
	case <-ctx.Done():
		return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting until locks can be had")
	}
	s.endHelpers()
	s.helper.Wait() // they may wait for the kernel, which may wait for answers
	s.turning.Lock()
	defer s.turning.Unlock()
	if s.ctx.Err() != nil {
		return errUnmounted
	}
	s.f.locks.clear(true)
	err := s.loop.repose(ctx)
	if err == nil {
		select {
		case <-s.loop.gone:
			err = errUnmounted
		default:
			err = s.f.settle(ctx)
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
	s.turning.Lock()
	defer s.turning.Unlock()
	s.resumeLocked()
}

func (s *Server) resumeLocked() {
	s.f.locks.clear(false)
	s.help()
	if err := s.loop.resume(); err != nil {
		s.cfg.Logger.Error("the mount does not go on after a pause", "error", err)
	}
}

// settle returns when nothing that was answered is under way any more, and the kernel may use nothing without asking.
func (f *filesystem) settle(ctx context.Context) error {
	f.accesses.send(ctx)
	f.closes.tell(ctx)
	if err := f.gather.flush(ctx); err != nil {
		return err
	}
	if err := f.store.Sync(ctx); err != nil {
		return err
	}
	look := time.NewTicker(restLook)
	defer look.Stop()
	for f.errands.Load() > 0 {
		select {
		case <-look.C:
		case <-ctx.Done():
			return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting until files are closed")
		}
	}
	if err := f.store.Sync(ctx); err != nil {
		return err
	}
	taken := make(chan struct{})
	go func() { // the kernel may wait for a page of a file that it is just dropping
		defer close(taken)
		f.grants.acknowledged(ids.Namespace, nil)
	}()
	select {
	case <-taken:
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
	c := s.f.carry()
	c.mount, c.greeting, c.requests = s.mount, s.loop.greeting, s.loop.part()
	h.State = c.encode()
	return h, s.Wait()
}

// TakeOver returns a Server for a mount that another one has left, which it owns from now on: if it fails the mount ends. It must be called before the Store
// begins. Programs wait until Continue is called.
func TakeOver(cfg Config, h Handover) (*Server, error) {
	cfg = cfg.withDefaults()
	c, err := decodeCarried(h.State)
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
		if err = s.f.adopt(&c); err == nil {
			err = s.loop.adopt(c.greeting, c.requests)
		}
	}
	if err != nil {
		s.GiveUp()
		return nil, err
	}
	s.heed()
	return s, nil
}

// Continue has the programs at a mount that was taken over go on. The Store must be there.
func (s *Server) Continue() {
	close(s.f.locks.begun) // those of before are held still
	s.loop.prepare()
	go s.loop.relieve()
	go s.finish()
	s.Resume()
}

// GiveUp ends a mount that was taken over, instead of Continue.
func (s *Server) GiveUp() {
	s.cancel()
	s.f.grants.end()
	s.unwatch()
	unix.Close(s.fd)
	if s.unreadable != nil {
		_ = unix.Munmap(s.unreadable)
	}
}

// carry returns what the filesystem knows that the next one must know. Nothing may be under way.
func (f *filesystem) carry() *carried {
	c := &carried{tickets: f.locks.tickets.Load()}
	handles := f.handles.carry(c)
	f.nodes.carry(c, handles)
	f.moments.carry(c)
	f.forget.mu.Lock()
	c.stale = slices.Collect(maps.Keys(f.forget.stale))
	f.forget.mu.Unlock()
	if t := f.notifier; t != nil {
		t.mu.Lock()
		c.changed = slices.Collect(maps.Keys(t.inos))
		for at, moved := range t.names {
			c.names = append(c.names, carriedName{at, moved})
		}
		t.mu.Unlock()
	}
	return c
}

// carry returns the numbers of the handles.
func (t *handleTable) carry(c *carried) map[*handle]uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	numbers := make(map[*handle]uint64, len(t.all))
	c.nextHandle = t.next
	for fh, h := range t.all {
		numbers[h] = fh
		c.handles = append(c.handles, h.carry(fh))
	}
	return numbers
}

func (h *handle) carry(number uint64) carriedHandle {
	if h.dir == nil && h.n.live() {
		h.n.file().writes.quiet() // takes the results
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	is := carriedHandle{number: number, node: h.n.id, flags: h.flags, direct: h.direct, appendOnly: h.appendOnly, maps: h.maps,
		failed: h.failed, locked: h.locked}
	if h.begun == h.n.file().closed.Load() { // else it is over
		is.run = h.run
	}
	is.synced = h.synced // nothing is under way, so nobody changes it
	if d := h.dir; d != nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		is.dir = &carriedStream{dots: d.dots, at: d.at, next: d.next, last: d.last, marks: d.marks}
	}
	return is
}

func (t *nodeTable) carry(c *carried, handles map[*handle]uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c.nextNode, c.released = t.next, slices.Collect(maps.Keys(t.released))
	add := func(n *node, newest bool) {
		u := n.file()
		c.nodes = append(c.nodes, carriedNode{nodeKey: n.nodeKey, id: n.id, lookups: n.lookups, spot: n.spot, newest: newest,
			quota: n.quota.Load(), size: n.asked.size.Load(), wasLocked: u.lockers.used.Load(), losses: u.writes.losses})
		u.lockers.mu.Lock()
		defer u.lockers.mu.Unlock()
		for owner, h := range u.lockers.all {
			c.lockers = append(c.lockers, carriedLocker{n.id, owner, handles[h]})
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
func (f *filesystem) adopt(c *carried) error {
	broken := func(what string, number uint64) error {
		return errs.New(errs.Corrupt, "what is known of the mount contradicts itself: %s %d", what, number)
	}
	f.locks.tickets.Store(c.tickets)
	f.ruleChanges.Store(1) // nobody knows how many there were
	if id, ok := f.nodes.adopt(c); !ok {
		return broken("node", uint64(id))
	}
	f.handles.next = c.nextHandle
	for i := range c.handles {
		is := &c.handles[i]
		n := f.nodes.byID(uint64(is.node))
		if n == nil || is.number >= c.nextHandle || f.handles.all[is.number] != nil || is.dir == nil && (n.virtual() || !n.live() && is.run != runNone) {
			return broken("handle", is.number)
		}
		f.handles.all[is.number] = f.adoptHandle(n, is)
	}
	for _, l := range c.lockers {
		n, h := f.nodes.byID(uint64(l.node)), f.handles.all[l.handle]
		if n == nil || h == nil || h.n != n {
			return broken("locks of node", uint64(l.node))
		}
		lockers := &n.use().lockers
		if lockers.all == nil {
			lockers.all = map[uint64]*handle{}
		}
		lockers.all[l.owner] = h
		lockers.count.Store(int32(len(lockers.all)))
	}
	f.moments.adopt(c)
	for _, ino := range c.stale {
		f.forget.note(ino)
	}
	if t := f.notifier; t != nil {
		for _, ino := range c.changed {
			t.inos[ino] = struct{}{}
		}
		for _, n := range c.names {
			t.names[n.entry] = n.moved
		}
		t.wake <- struct{}{}
	}
	return nil
}

func (f *filesystem) adoptHandle(n *node, is *carriedHandle) *handle {
	n.opens++
	h := &handle{n: n, flags: is.flags, direct: is.direct, appendOnly: is.appendOnly, maps: is.maps, failed: is.failed, synced: is.synced, locked: is.locked}
	if is.dir == nil && n.live() {
		n.use().changes.lastCut.Store(1) // others may have cut it meanwhile
	}
	if n.sort == sortPast {
		f.moments.adoptHandle(n, is.dir != nil)
	}
	if is.run != runNone {
		h.reachLocked(is.run)
	}
	f.writeback.opened(h)
	if is.maps {
		n.use().edge.mappers++
	}
	if d := is.dir; d != nil {
		h.dir = f.newStream(n, is.flags, d.dots)
		h.dir.at, h.dir.next, h.dir.last, h.dir.marks = d.at, d.next, d.last, d.marks
		if len(d.marks) == 0 {
			h.dir.at = 0 // it was not read
		}
	}
	return h
}

// adopt returns the number of a node that cannot be, if there is one.
func (t *nodeTable) adopt(c *carried) (wrong nodeID, ok bool) {
	t.next = max(c.nextNode, pastBit)
	delete(t.live, ids.RootIno)
	for i := range c.nodes {
		is := &c.nodes[i]
		n := &node{nodeKey: is.nodeKey, id: is.id, lookups: is.lookups, spot: is.spot}
		if t.byID(uint64(is.id)) != nil || n.live() && (is.ino == 0 || is.id.liveIno() != is.ino) || !n.live() && (is.id&pastBit == 0 || is.id >= t.next) ||
			is.newest && t.get(is.nodeKey) != nil {
			return is.id, false
		}
		n.quota.Store(is.quota)
		n.asked.size.Store(is.size)
		if is.wasLocked {
			n.use().lockers.used.Store(true)
		}
		if is.losses != (losses{}) {
			n.use().writes.losses = is.losses
		}
		switch {
		case !n.live():
			t.byKey[n.nodeKey] = n
			t.other[n.id] = n
		case !is.newest:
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
