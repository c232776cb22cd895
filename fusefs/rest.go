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
type rest struct {
	postpones atomic.Bool // requests are kept for later, but for those that others may wait for; reset with loop.mu held
	stopped   atomic.Bool // nobody is to read requests; changed with loop.mu held
	later     [][]byte    // the requests; guarded by loop.mu
}

// greeting is how the kernel and we have agreed on the protocol: INIT, and the answer to it.
type greeting struct{ request, reply []byte }

// later is the status of a request that is to be served later. The kernel never sees it, and takes no such number.
const later = fuse.Status(512)

// saysLater recognises the reply with that status.
func saysLater(reply []byte) bool {
	return len(reply) >= outHeaderSize && fuse.Status(-int32(binary.NativeEndian.Uint32(reply[4:]))) == later
}

const (
	restTry  = 50 * time.Millisecond // for so long nothing is read, and then for so long pages are served again
	restLook = time.Millisecond
)

// repose returns when the loop rests. What is under way may wait for the kernel to forget a page, and the kernel for the page to be read
// or written, so requests for pages are still served now and then until it is over. An error means that ctx ended before; then the
// loop is to go on (resume).
func (l *loop) repose(ctx context.Context) error {
	l.rest.postpones.Store(true)
	look := time.NewTicker(restLook)
	defer look.Stop()
	for {
		if err := l.stop(); err != nil {
			return err
		}
		for tried := time.Now(); time.Since(tried) < restTry; {
			if l.rests() {
				return nil
			}
			wakeReaders()
			select {
			case <-look.C:
			case <-ctx.Done():
				return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting for %d requests that are under way", l.underWay())
			}
		}
		if err := l.read(); err != nil {
			return err
		}
		pause := time.NewTimer(restTry)
		select {
		case <-pause.C:
		case <-ctx.Done():
		}
		pause.Stop()
	}
}

// stop has the readers end, each when it has served the request that it has.
func (l *loop) stop() error {
	l.mu.Lock()
	l.rest.stopped.Store(true)
	l.dismissLocked()
	l.mu.Unlock()
	return os.NewSyscallError("fcntl", unix.SetNonblock(l.fd, true))
}

// read has requests read again.
func (l *loop) read() error {
	err := os.NewSyscallError("fcntl", unix.SetNonblock(l.fd, false))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rest.stopped.Store(false)
	l.fillLocked()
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
func (l *loop) rests() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.reading == 0 && len(l.apart) == 0 && l.promised.some.Load() == 0
}

func (l *loop) underWay() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.apart) + int(l.promised.some.Load())
}

func (l *loop) vacate(p *place) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.vacateLocked(p)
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
		return len(request) >= inHeaderSize+8 && l.isKept(binary.NativeEndian.Uint64(request[inHeaderSize:]))
	}
	return l.keepForLater(request)
}

// keepForLater reports whether there is a later: the attempt to rest may just have been given up.
func (l *loop) keepForLater(request []byte) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.rest.postpones.Load() {
		return false
	}
	l.rest.later = append(l.rest.later, slices.Clone(request))
	return true
}

func (l *loop) isKept(unique uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.rest.later, func(request []byte) bool {
		h, _ := parseHeader(request)
		return h.unique == unique
	})
}

// resume ends a rest, or the attempt to have one.
func (l *loop) resume() error {
	l.mu.Lock()
	l.rest.postpones.Store(false)
	requests := l.rest.later
	l.rest.later = nil
	l.mu.Unlock()
	for _, request := range requests {
		l.again(request)
	}
	return l.read()
}

// again serves a request that was kept.
func (l *loop) again(request []byte) {
	h, _ := parseHeader(request)
	l.mu.Lock()
	l.apart[h.unique] = struct{}{}
	l.mu.Unlock()
	l.detached.Add(1)
	l.serving.Add(1)
	go func() {
		defer l.serving.Done()
		l.answer(request, make([]byte, h.replySize(request)))
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.apart, h.unique)
	}()
	// Its caller may have got a signal of which nobody took note. If so, this has the kernel say it again.
	l.say(header{opcode: opInterrupt, unique: h.unique | interruptBit}, fuse.Status(unix.EAGAIN))
}

// adopt begins to serve a connection on which the kernel and another loop have agreed.
func (l *loop) adopt(g greeting, requests [][]byte) error {
	var room [smallReply]byte
	n, _ := l.protocol.HandleRequest([][]byte{g.request}, [][]byte{room[:]})
	if !slices.Equal(room[:n], g.reply) {
		return errs.New(errs.NotSupported, "this program would have agreed with the kernel on another protocol")
	}
	l.greeting = g
	l.agreed(g)
	for _, request := range requests {
		if h, _ := parseHeader(request); h.opcode == opWrite {
			l.came(request)
		}
	}
	l.rest.later = requests
	l.rest.stopped.Store(true)
	l.greeted = true
	close(l.ready)
	return nil
}

// part ends a loop that rests, but not the connection. It returns the requests that were kept.
func (l *loop) part() [][]byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.ended {
		l.ended = true
		close(l.gone)
	}
	return l.rest.later
}
