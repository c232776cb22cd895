package fusefs

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"syscall"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// When the Store's index turns out to be corrupt, its owner can rebuild it and pass the mount to a new
// Store, as in a live upgrade:
//
//	the index fails --> the Store stops --> Suspend --> HandOver --> Hold --> TakeOver
//
// From the failure on, the loop postpones every new request. A request in flight may have seen rows as
// absent, so its reply is dropped. The request is postponed too if it changes nothing, and otherwise
// fails with EIO.

// awaitsRepair reports whether requests must wait for the next Store.
func (l *loop) awaitsRepair(storeErr error) bool {
	return errs.KindOf(storeErr) == errs.Corrupt && !l.quiescing.noRepair.Load()
}

// hold postpones a request until the Store is replaced. It returns false after giveUpRepair.
func (l *loop) hold(request []byte) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.quiescing.noRepair.Load() {
		return false
	}
	l.quiescing.postponed = append(l.quiescing.postponed, slices.Clone(request))
	return true
}

// holdNew holds a request that has just been read if the Store awaits a repair, and reports whether it did.
func (l *loop) holdNew(h header, request []byte) bool {
	if !l.awaitsRepair(l.storeErr()) {
		return false
	}
	switch h.opcode {
	case opInit, opDestroy, opForget, opBatchForget:
		return false
	case opInterrupt:
		return l.postpone(h, request)
	}
	return l.hold(request)
}

// holdServed holds a request that was served from the failed Store, if it can be served again.
func (l *loop) holdServed(h header, request, reply []byte) bool {
	succeeded := binary.NativeEndian.Uint32(reply[4:]) == 0
	switch h.opcode {
	case opLookup, opGetattr, opStatx, opReadlink, opRead, opLseek, opStatfs, opGetxattr, opListxattr,
		opReaddir, opReaddirplus:
		return l.hold(request)
	case opFlush: // it reports the error of a write only once
		return succeeded && l.hold(request)
	case opOpen, opOpendir:
		if succeeded {
			l.releaseHandle(h, request, reply)
		}
		return binary.NativeEndian.Uint32(request[inHeaderSize:])&syscall.O_TRUNC == 0 && l.hold(request)
	}
	return false
}

// releaseHandle undoes an OPEN or OPENDIR whose reply the kernel does not get.
func (l *loop) releaseHandle(h header, open, reply []byte) {
	const releaseInSize = 24 // fuse_release_in and fuse_open_out both begin with the handle
	request, opcode := make([]byte, inHeaderSize+releaseInSize), uint32(opRelease)
	if h.opcode == opOpendir {
		opcode = opReleasedir
	}
	copy(request, open[:inHeaderSize])
	binary.NativeEndian.PutUint32(request[0:], uint32(len(request)))
	binary.NativeEndian.PutUint32(request[4:], opcode)
	copy(request[inHeaderSize:], reply[outHeaderSize:outHeaderSize+8])
	l.protocol.HandleRequest([][]byte{request}, [][]byte{make([]byte, smallReply)})
}

// giveUpRepair makes the requests that wait for a repair fail with EIO, and all later ones too.
func (l *loop) giveUpRepair() {
	if !l.awaitsRepair(l.storeErr()) {
		return
	}
	l.quiescing.noRepair.Store(true)
	if err := l.resume(); err != nil {
		l.log("failed to resume the mount", "error", err)
	}
}

// Suspend is Pause for a Server whose Store has stopped because Config.StoreErr is errs.Corrupt. Follow
// it with HandOver, or with Abort or Unmount, which are all that is left if it fails.
//
// It fails if the applications could not continue safely: if a write that has returned was lost with the
// Store, so that later ones would outlive it, or if they hold locks, which the peers may release during
// the repair.
func (s *Server) Suspend(ctx context.Context) error {
	s.stopWorkers()
	stopped := make(chan struct{})
	go func() { // a worker may wait for a page whose READ is postponed
		defer close(stopped)
		s.workers.Wait()
	}()
	select {
	case <-stopped:
	case <-ctx.Done():
		return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting for the kernel")
	}
	s.pauseMu.Lock()
	defer s.pauseMu.Unlock()
	if s.ctx.Err() != nil {
		return errUnmounted
	}
	if err := s.loop.quiesce(ctx); err != nil {
		return err
	}
	if err := s.f.coalescer.flush(ctx); err != nil {
		return err
	}
	if err := s.f.tasks.Wait(ctx); err != nil {
		return err
	}
	c := s.f.save()
	if slices.ContainsFunc(c.nodes, func(n savedNode) bool { return n.writeErrors.failures > n.writeErrors.reported }) {
		return errs.New(errs.IO, "a write has failed after it returned")
	}
	if c.hasLocks() {
		return errs.New(errs.Busy, "an application holds a lock")
	}
	return nil
}

func (c *upgradeState) hasLocks() bool {
	return len(c.lockOwners) > 0 || slices.ContainsFunc(c.handles, func(h savedHandle) bool { return len(h.locked) > 0 })
}

// A StandIn describes a Server whose Store reads and writes through the other nodes while the node's own
// replica is repaired. It takes over a suspended mount, or makes a new one, and later hands it to the node:
//
//	Hold --> TakeOver by the stand-in --> Pause --> HandOver --> TakeOver by the node
//
// A lock belongs to the Store that took it, and cannot be handed to another. So lock requests wait for
// the node.
type StandIn struct {
	Node        ids.NodeID    // vfs.Store.Self of the node
	Incarnation uint32        // vfs.Store.Incarnation of the node
	Soft        time.Duration // after this, a lock request fails with EIO; 0 means never
}

// awaitNode holds a lock request of a stand-in, and returns errPostponed when the mount pauses. Any signal
// ends the wait, as fcntl(2) allows for remote locks.
func (t *lockTable) awaitNode(ctx context.Context) error {
	var timeout <-chan time.Time
	if t.standIn.Soft > 0 {
		timeout = time.After(t.standIn.Soft)
	}
	select {
	case <-t.pauseChan():
		return errPostponed
	case <-timeout:
		return errs.New(errs.IO, "the node grants no locks until its replica is repaired")
	case <-ctx.Done():
		return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for the repair of the replica")
	}
}

// relockPrograms gives the locks of running programs to the present Store, after a handover to or from a
// stand-in. There are no other locks.
func (f *filesystem) relockPrograms(ctx context.Context) {
	f.locks.run(ctx) // releases what this Store held before, for programs that may have ended since
	f.handles.mu.RLock()
	handles := maps.Clone(f.handles.all)
	f.handles.mu.RUnlock()
	for fh, h := range handles {
		if f.beginExec(ctx, h, fh); f.handles.get(fh) != h {
			f.endExec(h, fh)
		}
	}
}
