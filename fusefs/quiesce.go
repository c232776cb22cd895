package fusefs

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

	"dfs/internal/errs"
)

// A loop rests when nothing of it is under way: no request is being served, and nobody reads any. To the programs at the mount that is a
// pause. Requests that came too late, or that only wait, are kept as they are, for whoever serves the mount afterwards (Server.Pause).

// rest is what the loop knows of that.
type quiesceState struct {
	postponing atomic.Bool // requests are kept for later, but for those that others may wait for; reset with loop.mu held
	stopped    atomic.Bool // nobody is to read requests; changed with loop.mu held
	postponed  [][]byte    // the requests; guarded by loop.mu
}

// greeting is how the kernel and we have agreed on the protocol: INIT, and the answer to it.
type initHandshake struct{ request, reply []byte }

// later is the status of a request that is to be served later. The kernel never sees it, and takes no such number.
const statusPostponed = fuse.Status(512)

// saysLater recognises the reply with that status.
func isPostponedReply(reply []byte) bool {
	return len(reply) >= outHeaderSize && fuse.Status(-int32(binary.NativeEndian.Uint32(reply[4:]))) == statusPostponed
}

const (
	quiesceAttempt      = 50 * time.Millisecond // for so long nothing is read, and then for so long pages are served again
	quiescePollInterval = time.Millisecond
)

// repose returns when the loop rests. What is under way may wait for the kernel to forget a page, and the kernel for the page to be read
// or written, so requests for pages are still served now and then until it is over. An error means that ctx ended before; then the
// loop is to go on (resume).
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
				return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting for %d requests that are under way", l.inFlight())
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

// stop has the readers end, each when it has served the request that it has.
func (l *loop) stopReading() error {
	l.mu.Lock()
	l.quiescing.stopped.Store(true)
	l.stopIdleLocked()
	l.mu.Unlock()
	return os.NewSyscallError("fcntl", unix.SetNonblock(l.fd, true))
}

// read has requests read again.
func (l *loop) startReading() error {
	err := os.NewSyscallError("fcntl", unix.SetNonblock(l.fd, false))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.quiescing.stopped.Store(false)
	l.startReadersLocked()
	return err
}

// wakeReaders has those who wait for a request look again: after a signal a system call that was interrupted begins anew, and one
// that must not wait ends. The signal is the one with which the Go runtime interrupts its threads all the time.
func wakeReaders() {
	threads, _ := os.ReadDir("/proc/self/task")
	for _, t := range threads {
		if id, err := strconv.Atoi(t.Name()); err == nil {
			_ = unix.Tgkill(os.Getpid(), id, unix.SIGURG) // it may have ended
		}
	}
}

// rests reports whether nobody reads, and nothing is under way.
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

// postpone keeps a request for later, and says whether it did.
func (l *loop) postpone(h header, request []byte) bool {
	switch h.opcode {
	case opInit, opDestroy, opRead, opForget, opBatchForget: // nobody would send a FORGET again
		return false
	case opWrite:
		const flagsAt = inHeaderSize + 20
		if len(request) >= flagsAt+4 && binary.NativeEndian.Uint32(request[flagsAt:])&fuse.WRITE_CACHE != 0 {
			return false
		}
	case opInterrupt: // of what is kept: again asks for it
		return len(request) >= inHeaderSize+8 && l.isPostponed(binary.NativeEndian.Uint64(request[inHeaderSize:]))
	}
	return l.addPostponed(request)
}

// keepForLater reports whether there is a later: the attempt to rest may just have been given up.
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

// resume ends a rest, or the attempt to have one.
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

// again serves a request that was kept.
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
	// Its caller may have got a signal of which nobody took note. If so, this has the kernel say it again.
	l.reply(header{opcode: opInterrupt, unique: h.unique | interruptBit}, fuse.Status(unix.EAGAIN))
}

// adopt begins to serve a connection on which the kernel and another loop have agreed.
func (l *loop) restore(g initHandshake, requests [][]byte) error {
	var buf [smallReply]byte
	n, _ := l.protocol.HandleRequest([][]byte{g.request}, [][]byte{buf[:]})
	if !slices.Equal(buf[:n], g.reply) {
		return errs.New(errs.NotSupported, "this program would have agreed with the kernel on another protocol")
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

// part ends a loop that rests, but not the connection. It returns the requests that were kept.
func (l *loop) handOver() [][]byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.ended {
		l.ended = true
		close(l.done)
	}
	return l.quiescing.postponed
}
