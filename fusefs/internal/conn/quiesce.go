package conn

import (
	"context"
	"encoding/binary"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// A Conn is quiescent when it is neither reading nor serving requests; applications see a pause.
// Requests that arrive while it quiesces, or that are only waiting, are postponed: saved verbatim
// and replayed by the Conn that serves the mount next.
//
// A quiescent Conn has no notification in progress that locks pages, and begins none. The kernel keeps a
// page locked until its READ or WRITE is answered, and no signal ends the wait for that lock. execve(2)
// waits for all threads, so a live upgrade would hang for ever.

// quiesceState is the state for quiescing.
type quiesceState struct {
	postponing atomic.Bool // postpone all requests that others cannot depend on; cleared under Conn.mu
	stopped    atomic.Bool // readers must exit; changed under Conn.mu
	postponed  [][]byte    // raw requests; guarded by Conn.mu

	// These are guarded by Conn.mu.
	notifying int           // calls of lockingPages in progress
	resumed   chan struct{} // closed by Resume; nil unless Quiesce has succeeded
}

// StatusPostponed is returned by a handler to postpone its request. It is not a valid errno and
// never reaches the kernel.
const StatusPostponed = fuse.Status(512)

const (
	quiesceAttempt      = 50 * time.Millisecond // length of each phase of Quiesce
	quiescePollInterval = time.Millisecond
)

// Quiesce waits until the Conn is quiescent. A request in flight may be invalidating a page, which
// in turn waits for a READ or WRITE, so Quiesce alternates between not reading and serving page
// I/O. If it fails, as when ctx ends, the caller must call Resume.
func (c *Conn) Quiesce(ctx context.Context) error {
	c.quiescing.postponing.Store(true)
	poll := time.NewTicker(quiescePollInterval)
	defer poll.Stop()
	for {
		if err := c.stopReading(); err != nil {
			return err
		}
		for tried := time.Now(); time.Since(tried) < quiesceAttempt; {
			if c.becomeQuiescent() {
				return nil
			}
			wakeReaders()
			select {
			case <-poll.C:
			case <-ctx.Done():
				return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting for %d requests in flight", c.inFlight())
			}
		}
		if err := c.startReading(); err != nil {
			return err
		}
		c.unlockPages()
		tasks.Sleep(ctx, quiesceAttempt)
	}
}

// becomeQuiescent reports whether the Conn is quiescent. If so, lockingPages waits from now on.
func (c *Conn) becomeQuiescent() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isIdleLocked() || c.quiescing.notifying > 0 {
		return false
	}
	if c.quiescing.resumed == nil {
		c.quiescing.resumed = make(chan struct{})
	}
	return true
}

// lockingPages calls notify, which sends a notification that locks pages. If the Conn is quiescent,
// lockingPages first waits for Resume, and fails with ENODEV if the Conn ends instead.
func (c *Conn) lockingPages(notify func() error) error {
	c.mu.Lock()
	for c.quiescing.resumed != nil {
		resumed := c.quiescing.resumed
		c.mu.Unlock()
		select {
		case <-resumed:
		case <-c.done:
			return unix.ENODEV
		}
		c.mu.Lock()
	}
	c.quiescing.notifying++
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.quiescing.notifying--
	}()
	return notify()
}

// unlockPages serves the postponed WRITEs if a notification may be waiting for one of their pages.
func (c *Conn) unlockPages() {
	var writes [][]byte
	c.mu.Lock()
	if c.quiescing.notifying > 0 {
		c.quiescing.postponed = slices.DeleteFunc(c.quiescing.postponed, func(request []byte) bool {
			h, _ := parseHeader(request)
			if h.Opcode == OpWrite {
				writes = append(writes, request)
			}
			return h.Opcode == OpWrite
		})
	}
	c.mu.Unlock()
	for _, request := range writes {
		c.replay(request)
	}
}

// stopReading makes each reader exit after its current request.
func (c *Conn) stopReading() error {
	c.mu.Lock()
	c.quiescing.stopped.Store(true)
	c.stopIdleLocked()
	c.mu.Unlock()
	return os.NewSyscallError("fcntl", unix.SetNonblock(c.fd, true))
}

// startReading undoes stopReading.
func (c *Conn) startReading() error {
	err := os.NewSyscallError("fcntl", unix.SetNonblock(c.fd, false))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.quiescing.stopped.Store(false)
	c.startReadersLocked()
	return err
}

// wakeReaders interrupts the readers blocked in read(2). The restarted call fails with EAGAIN,
// because the descriptor is now non-blocking. SIGURG is harmless: the Go runtime uses it for
// preemption.
func wakeReaders() {
	threads, _ := os.ReadDir("/proc/self/task")
	for _, t := range threads {
		if id, err := strconv.Atoi(t.Name()); err == nil {
			_ = unix.Tgkill(os.Getpid(), id, unix.SIGURG) // the thread may have exited
		}
	}
}

// isIdle reports whether there are no readers and no requests in flight.
func (c *Conn) isIdle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.isIdleLocked()
}

func (c *Conn) isIdleLocked() bool {
	return c.reading == 0 && len(c.detachedReqs) == 0 && c.async.count.Load() == 0
}

func (c *Conn) inFlight() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.detachedReqs) + int(c.async.count.Load()) + c.quiescing.notifying
}

// vacate gives up the slot of a reader that has been stopped. If reading has resumed meanwhile,
// startReading has found the slot occupied, so its reader is started here (U6).
func (c *Conn) vacate(slot *readerSlot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.vacateLocked(slot)
	c.startReadersLocked()
}

// postpone saves a request for replay unless it must be served now, and reports whether it did.
func (c *Conn) postpone(h Header, request []byte) bool {
	switch h.Opcode {
	case OpInit, OpDestroy, OpRead, OpForget, OpBatchForget: // the kernel never resends FORGET
		return false
	case OpWrite:
		const flagsAt = InHeaderSize + 20
		if len(request) >= flagsAt+4 && binary.NativeEndian.Uint32(request[flagsAt:])&fuse.WRITE_CACHE != 0 {
			return false
		}
	case OpInterrupt: // drop it if its target is postponed; replay asks for it again
		return len(request) >= InHeaderSize+8 && c.isPostponed(binary.NativeEndian.Uint64(request[InHeaderSize:]))
	}
	return c.addPostponed(request)
}

// addPostponed saves a request for replay. It returns false if the Conn has just resumed.
func (c *Conn) addPostponed(request []byte) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.quiescing.postponing.Load() {
		return false
	}
	c.quiescing.postponed = append(c.quiescing.postponed, slices.Clone(request))
	return true
}

func (c *Conn) isPostponed(unique uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.quiescing.postponed, func(request []byte) bool {
		h, _ := parseHeader(request)
		return h.Unique == unique
	})
}

// Resume replays the postponed requests and restarts the readers, after a successful or failed
// Quiesce.
func (c *Conn) Resume() error {
	c.mu.Lock()
	c.quiescing.postponing.Store(false)
	requests := c.quiescing.postponed
	c.quiescing.postponed = nil
	if c.quiescing.resumed != nil {
		close(c.quiescing.resumed)
		c.quiescing.resumed = nil
	}
	c.mu.Unlock()
	for _, request := range requests {
		c.replay(request)
	}
	return c.startReading()
}

// replay serves a postponed request in a new goroutine.
func (c *Conn) replay(request []byte) {
	h, _ := parseHeader(request)
	c.mu.Lock()
	c.detachedReqs[h.Unique] = true
	c.mu.Unlock()
	c.requests.Add(1)
	c.detachedCount.Add(1)
	c.serving.Add(1)
	go func() {
		defer c.serving.Done()
		c.handle(h, request, make([]byte, h.replySize(request)))
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.detachedReqs, h.Unique)
	}()
	// Ask the kernel to resend the request's INTERRUPT, in case one was dropped.
	c.reply(Header{Opcode: OpInterrupt, Unique: h.Unique | interruptBit}, fuse.Status(unix.EAGAIN))
}

// Saved is the state of a connection that is handed over.
type Saved struct {
	Handshake Handshake
	Requests  [][]byte // postponed, without a reply so far
}

// IsForget reports whether one of Saved.Requests gives up references to nodes.
func IsForget(request []byte) bool {
	h, _ := parseHeader(request)
	return h.Opcode == OpForget || h.Opcode == OpBatchForget
}

// HandOver ends a quiescent Conn, and returns its state and another descriptor of the connection.
func (c *Conn) HandOver() (_ Saved, fd int, err error) {
	if fd, err = unix.FcntlInt(uintptr(c.fd), unix.F_DUPFD_CLOEXEC, 0); err != nil {
		return Saved{}, -1, errs.Wrap(errs.IO, err, "duplicate the FUSE connection")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.ended {
		c.ended = true
		close(c.done)
	}
	return Saved{c.handshake, c.quiescing.postponed}, fd, nil
}

// Restore takes over a connection that another Conn has initialized. It stays quiescent until
// Resume.
func (c *Conn) Restore(h Handler, s Saved) error {
	c.attach(h)
	var buf [smallReply]byte
	n, _ := c.protocol.HandleRequest([][]byte{s.Handshake.Request}, [][]byte{buf[:]})
	if !slices.Equal(buf[:n], s.Handshake.Reply) {
		return errs.New(errs.NotSupported, "take over mount: this binary negotiates different FUSE options")
	}
	c.onInit(s.Handshake)
	for _, request := range s.Requests {
		c.onReceived(request)
	}
	c.quiescing.postponed = s.Requests
	c.quiescing.stopped.Store(true)
	c.initialized = true
	close(c.ready)
	c.prepare()
	return nil
}
