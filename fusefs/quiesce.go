package fusefs

import (
	"context"
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
)

// A loop is quiescent when it is neither reading nor serving requests; applications see a pause.
// Requests that arrive while it quiesces, or that are only waiting, are postponed: saved verbatim
// and replayed by the loop that serves the mount next.

// quiesceState is the loop's state for quiescing.
type quiesceState struct {
	postponing atomic.Bool // postpone all requests that others cannot depend on; cleared under loop.mu
	stopped    atomic.Bool // readers must exit; changed under loop.mu
	noRepair   atomic.Bool // see giveUpRepair
	postponed  [][]byte    // raw requests; guarded by loop.mu
}

// initHandshake is the raw INIT request and its reply.
type initHandshake struct{ request, reply []byte }

// statusPostponed is returned by a handler to postpone its request. It is not a valid errno and
// never reaches the kernel.
const statusPostponed = fuse.Status(512)

// errPostponed means that a request must be replayed after the mount resumes.
var errPostponed = errors.New("the mount is pausing")

// isPostponedReply reports whether a reply carries statusPostponed.
func isPostponedReply(reply []byte) bool {
	return len(reply) >= outHeaderSize && fuse.Status(-int32(binary.NativeEndian.Uint32(reply[4:]))) == statusPostponed
}

const (
	quiesceAttempt      = 50 * time.Millisecond // length of each phase of quiesce
	quiescePollInterval = time.Millisecond
)

// quiesce waits until the loop is quiescent. A request in flight may be invalidating a page, which
// in turn waits for a READ or WRITE, so quiesce alternates between not reading and serving page
// I/O. If it fails, as when ctx ends, the caller must call resume.
func (l *loop) quiesce(ctx context.Context) error {
	l.quiescing.postponing.Store(true)
	poll := time.NewTicker(quiescePollInterval)
	defer poll.Stop()
	for {
		if err := l.stopReading(); err != nil {
			return err
		}
		for tried := time.Now(); time.Since(tried) < quiesceAttempt; {
			if l.isQuiescent() {
				return nil
			}
			wakeReaders()
			select {
			case <-poll.C:
			case <-ctx.Done():
				return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting for %d requests in flight", l.inFlight())
			}
		}
		if err := l.startReading(); err != nil {
			return err
		}
		pause := time.NewTimer(quiesceAttempt)
		select {
		case <-pause.C:
		case <-ctx.Done():
		}
		pause.Stop()
	}
}

// stopReading makes each reader exit after its current request.
func (l *loop) stopReading() error {
	l.mu.Lock()
	l.quiescing.stopped.Store(true)
	l.stopIdleLocked()
	l.mu.Unlock()
	return os.NewSyscallError("fcntl", unix.SetNonblock(l.fd, true))
}

// startReading undoes stopReading.
func (l *loop) startReading() error {
	err := os.NewSyscallError("fcntl", unix.SetNonblock(l.fd, false))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.quiescing.stopped.Store(false)
	l.startReadersLocked()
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

// isQuiescent reports whether there are no readers and no requests in flight.
func (l *loop) isQuiescent() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.reading == 0 && len(l.detachedReqs) == 0 && l.async.count.Load() == 0
}

func (l *loop) inFlight() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.detachedReqs) + int(l.async.count.Load())
}

func (l *loop) vacate(slot *readerSlot) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.vacateLocked(slot)
}

// postpone saves a request for replay unless it must be served now, and reports whether it did.
func (l *loop) postpone(h header, request []byte) bool {
	switch h.opcode {
	case opInit, opDestroy, opRead, opForget, opBatchForget: // the kernel never resends FORGET
		return false
	case opWrite:
		const flagsAt = inHeaderSize + 20
		if len(request) >= flagsAt+4 && binary.NativeEndian.Uint32(request[flagsAt:])&fuse.WRITE_CACHE != 0 {
			return false
		}
	case opInterrupt: // drop it if its target is postponed; replay asks for it again
		return len(request) >= inHeaderSize+8 && l.isPostponed(binary.NativeEndian.Uint64(request[inHeaderSize:]))
	}
	return l.addPostponed(request)
}

// addPostponed saves a request for replay. It returns false if the loop has just resumed.
func (l *loop) addPostponed(request []byte) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.quiescing.postponing.Load() {
		return false
	}
	l.quiescing.postponed = append(l.quiescing.postponed, slices.Clone(request))
	return true
}

func (l *loop) isPostponed(unique uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.quiescing.postponed, func(request []byte) bool {
		h, _ := parseHeader(request)
		return h.unique == unique
	})
}

// resume replays the postponed requests and restarts the readers, after a successful or failed
// quiesce.
func (l *loop) resume() error {
	l.mu.Lock()
	l.quiescing.postponing.Store(false)
	requests := l.quiescing.postponed
	l.quiescing.postponed = nil
	l.mu.Unlock()
	for _, request := range requests {
		l.replay(request)
	}
	return l.startReading()
}

// replay serves a postponed request in a new goroutine.
func (l *loop) replay(request []byte) {
	h, _ := parseHeader(request)
	l.mu.Lock()
	l.detachedReqs[h.unique] = struct{}{}
	l.mu.Unlock()
	l.detachedCount.Add(1)
	l.serving.Add(1)
	go func() {
		defer l.serving.Done()
		l.handle(request, make([]byte, h.replySize(request)))
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.detachedReqs, h.unique)
	}()
	// Ask the kernel to resend the request's INTERRUPT, in case one was dropped.
	l.reply(header{opcode: opInterrupt, unique: h.unique | interruptBit}, fuse.Status(unix.EAGAIN))
}

// restore takes over a connection that another loop has initialized, with its postponed requests.
// The loop stays quiescent.
func (l *loop) restore(g initHandshake, requests [][]byte) error {
	var buf [smallReply]byte
	n, _ := l.protocol.HandleRequest([][]byte{g.request}, [][]byte{buf[:]})
	if !slices.Equal(buf[:n], g.reply) {
		return errs.New(errs.NotSupported, "take over mount: this binary negotiates different FUSE options")
	}
	l.handshake = g
	l.onInit(g)
	for _, request := range requests {
		if h, _ := parseHeader(request); h.opcode == opWrite {
			l.onWriteReceived(request)
		}
	}
	l.quiescing.postponed = requests
	l.quiescing.stopped.Store(true)
	l.initialized = true
	close(l.ready)
	return nil
}

// handOver ends a quiescent loop, leaving the connection open, and returns the postponed requests.
func (l *loop) handOver() [][]byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.ended {
		l.ended = true
		close(l.done)
	}
	return l.quiescing.postponed
}
