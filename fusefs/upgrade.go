package fusefs

import (
	"context"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/watchdog"
)

// In a live upgrade, the node's next incarnation, usually a new binary, takes over the mount (U19):
//
//	old:  Pause --> the Store stops --> HandOver
//	new:                                Hold --> the Store catches up --> TakeOver
//
// Applications see only a pause. The kernel's warranties are revoked or expire before the handover. The
// new Server sends the invalidations that the old one had pending, and assumes that anything else may have
// changed too.

// Handover is the state that a Server passes to its successor.
type Handover struct {
	Connection int    // descriptor of the FUSE connection; closing the last one ends the mount
	State      []byte // in one of the encodings of Handovers

	waiting  *conn.WaitingRoom  // set by Hold
	watchdog *watchdog.Watchdog // set by Hold if the mount needs one; TakeOver passes it to the Server
}

// Hold looks after the applications of a mount until TakeOver or Close, while the successor
// starts its replicas. A caller that is killed or interrupted (U34) stops waiting. After soft, unless
// that is 0, all calls fail with EIO.
// cfg.Store may be nil.
func (h *Handover) Hold(cfg Config, soft time.Duration) error {
	c, err := decodeUpgradeState(h.State)
	if err != nil {
		return err
	}
	h.waiting = conn.NewWaitingRoom(h.Connection, c.Conn.Requests, soft)
	if cfg.Watchdog && cfg.Keep == nil && c.Origin.Identity != "" {
		h.watchdog = watchdog.Watch(h.Connection, c.Mount, true, cfg.withDefaults().Logger)
		h.watchdog.Offer(c.orphaned(), OrphanDelay)
	}
	return nil
}

// Gone returns a channel that is closed if the mount ends while it is held. Call it after Hold.
func (h *Handover) Gone() <-chan struct{} { return h.waiting.Gone() }

// Close closes the descriptor of a Handover that was not passed to TakeOver.
func (h *Handover) Close() {
	if h.waiting != nil {
		h.waiting.Leave()
	}
	h.watchdog.Stop()
	unix.Close(h.Connection)
}

// Pause blocks all applications on the mount, and returns once every completed request is durable
// on all replicas. Follow it with HandOver or Resume. If it fails, for example because ctx ends,
// the mount resumes by itself.
func (s *Server) Pause(ctx context.Context) error {
	if err := s.f.fs.Locks.AwaitStart(ctx); err != nil {
		return err
	}
	s.f.fs.AnnouncePause()
	return s.pause(func() error { return s.quiesce(ctx) })
}

// pause stops the background work and calls quiesce. If that fails, it resumes.
func (s *Server) pause(quiesce func() error) error {
	s.stopWorkers()
	s.workers.Wait() // before quiescing: workers may wait for the kernel, and it for replies
	s.pauseMu.Lock()
	defer s.pauseMu.Unlock()
	if s.ctx.Err() != nil {
		return errUnmounted
	}
	s.f.fs.Pause.Set(true)
	s.f.calls.setPaused(true)
	err := quiesce()
	if err != nil {
		s.resumeLocked()
	}
	return err
}

var errUnmounted = errs.New(errs.Unavailable, "the filesystem was unmounted")

// quiesce stops serving requests, makes all buffered work durable, and ends the warranties of the kernel.
func (s *Server) quiesce(ctx context.Context) error {
	if err := s.conn.Quiesce(ctx); err != nil {
		return err
	}
	select {
	case <-s.conn.Done():
		return errUnmounted
	default:
	}
	if err := s.f.fs.Quiesce(ctx); err != nil {
		return err
	}
	return s.f.cache.RevokeWarranties(ctx)
}

// Resume ends a pause without a handover.
func (s *Server) Resume() {
	s.pauseMu.Lock()
	defer s.pauseMu.Unlock()
	s.resumeLocked()
}

func (s *Server) resumeLocked() {
	s.f.fs.Pause.Set(false)
	s.f.calls.setPaused(false)
	s.startWorkers()
	if err := s.conn.Resume(); err != nil {
		s.cfg.Logger.Error("failed to resume the mount after a pause", "error", err)
	}
}

// HandOver stops a paused Server but leaves the filesystem mounted. The Store must have stopped,
// because later events would be lost. The caller owns the returned descriptor. format is one of
// Handovers.
func (s *Server) HandOver(format int) (h Handover, err error) {
	c := s.f.save()
	if c.Conn, h.Connection, err = s.conn.HandOver(); err != nil {
		return h, err
	}
	c.Mount = s.mount
	c.Origin = s.cfg.origin()
	h.State = c.encode(format)
	return h, s.Wait()
}

// TakeOver starts serving a mount that was handed over. The Store must be running. It takes
// ownership of h.Connection, so a failure ends the mount. The error is errs.NotSupported for an
// incompatible predecessor and errs.Corrupt for malformed state.
func TakeOver(cfg Config, h Handover) (s *Server, err error) {
	cfg = cfg.withDefaults()
	c, err := decodeUpgradeState(h.State)
	if err == nil {
		err = cfg.Validate()
	}
	if err == nil {
		s, err = newServer(cfg, h.Connection, c.Mount)
	}
	if err != nil {
		h.Close()
		return nil, err
	}
	s.watchdog = h.watchdog
	s.watch(h.Connection)
	if h.waiting != nil {
		c.Conn.Requests = h.waiting.Leave()
	}
	if c.Orphaned {
		c.Epoch++
	}
	err = s.f.restore(&c)
	if err == nil && c.Orphaned {
		err = s.disownKernelState(&c)
	}
	if err == nil {
		err = s.conn.Restore(withProbes{s.f}, c.Conn)
	}
	if err != nil {
		s.close()
		return nil, err
	}
	s.f.store.Losses().ResolveMappings(!c.Blank)
	s.offer() // before any request, or the next Server could repeat this epoch
	s.noteLimits()
	s.f.subscribe()
	for sub := range s.f.store.DataShards() + 1 { // the new Store does not know which keys the mount has read
		s.f.onApply(ids.Subgroup(sub), 0, 0, nil)
	}
	if c.Blank {
		s.workers.Go(func() { s.f.fs.Start(s.ctx) })
	}
	go s.finish()
	s.Resume()
	if c.Blank {
		s.tune()
	}
	return s, nil
}
