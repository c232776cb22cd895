package fusefs

import (
	"context"
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/vfs"
)

// A request that waits only for other nodes, and whose reply needs only the operation's result,
// does not block a goroutine. The reader starts it and moves on, and a completion callback sends
// the reply. That saves two thread switches.

// asyncReplies holds the requests that await an asynchronous reply, by request ID.
type asyncReplies struct {
	count atomic.Int64 // replies not yet sent
	// corked is nonzero if a pending reply may depend on a corked operation. It then counts the
	// requests since.
	corked atomic.Int32

	mu      sync.Mutex
	pending map[uint64]*asyncReply
}

type asyncReply struct {
	h         header
	began     time.Time
	stopWatch context.CancelFunc // stops vfs.WatchCaller; nil until the caller gets a signal
	handled   bool               // a handler is running too; see handleWatched
}

// beginAsync tries to start a request with an asynchronous reply. If it returns false, the caller
// must serve the request.
func (l *loop) beginAsync(h header, request []byte) bool {
	l.addAsync(&asyncReply{h: h, began: time.Now()})
	reply := func(status fuse.Status, body ...byte) bool { return l.completeAsync(h.unique, status, body...) }
	if l.begin(h, request, reply) {
		if l.async.count.Load() > 0 { // otherwise begin has replied already
			l.async.corked.CompareAndSwap(0, 1)
		}
		return true
	}
	p := l.takeAsync(h.unique)
	if p == nil {
		return true // already answered: the caller was killed or the connection ended
	}
	l.asyncDone()
	if p.stopWatch != nil {
		// Ask the kernel to resend the consumed INTERRUPT, for the synchronous handler.
		l.reply(header{opcode: opInterrupt, unique: h.unique | interruptBit}, fuse.Status(unix.EAGAIN))
	}
	return false
}

func (l *loop) addAsync(p *asyncReply) {
	l.serving.Add(1)
	l.async.count.Add(1)
	l.async.mu.Lock()
	defer l.async.mu.Unlock()
	l.async.pending[p.h.unique] = p
}

// handleWatched is like handle, but replies without waiting for the handler if the caller is killed or
// the request is overdue.
func (l *loop) handleWatched(h header, request, reply []byte, w *watchedRequest) {
	began := time.Now()
	l.addAsync(&asyncReply{h: h, began: began, handled: true})
	var returned atomic.Bool
	var poll func()
	poll = func() {
		if returned.Load() {
			return
		}
		if status := w.overdue(); status.Ok() {
			time.AfterFunc(vfs.OutagePollInterval, poll)
		} else {
			l.completeAsync(h.unique, status)
		}
	}
	first := time.AfterFunc(vfs.OutagePollInterval, poll)
	n, _ := l.protocol.HandleRequest([][]byte{request}, [][]byte{reply})
	returned.Store(true)
	first.Stop()
	if l.takeAsync(h.unique) == nil {
		w.end(reply[min(outHeaderSize, n):n]) // an error has no body
		return
	}
	defer l.asyncDone()
	w.end(nil)
	l.metrics.count(h.opcode, time.Since(began))
	l.send(h, reply[:n])
}

// maxCorkedRequests bounds the requests that are served while an operation waits to be published.
const maxCorkedRequests = 8

// publishIfIdle publishes the operations that callers wait for, unless another request is ready to
// be read. The operations of concurrent callers thus share a round.
func (l *loop) publishIfIdle() {
	if l.async.corked.Load() == 0 {
		return
	}
	// With several readers, another may take the request, and this one would block.
	if len(l.slots) == 1 && l.async.corked.Add(1) <= maxCorkedRequests && isReadable(l.fd) {
		return
	}
	l.async.corked.Store(0)
	l.publish()
}

// isReadable reports whether a read of fd would return without blocking.
func isReadable(fd int) bool {
	poll, timeout := unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}, unix.Timespec{}
	n, _, errno := unix.RawSyscall6(unix.SYS_PPOLL,
		uintptr(unsafe.Pointer(&poll)), 1, uintptr(unsafe.Pointer(&timeout)), 0, 0, 0)
	return errno == 0 && n == 1
}

// takeAsync claims the right to reply to a request. It returns nil if that is already taken.
func (l *loop) takeAsync(unique uint64) *asyncReply {
	l.async.mu.Lock()
	defer l.async.mu.Unlock()
	p := l.async.pending[unique]
	delete(l.async.pending, unique)
	if p != nil && p.stopWatch != nil {
		p.stopWatch()
	}
	return p
}

// completeAsync sends an asynchronous reply. It returns false if the request was already answered.
func (l *loop) completeAsync(unique uint64, status fuse.Status, body ...byte) bool {
	p := l.takeAsync(unique)
	if p == nil {
		return false
	}
	defer l.asyncDone()
	l.metrics.count(p.h.opcode, time.Since(p.began))
	l.reply(p.h, status, body...)
	return true
}

// asyncDone must be called once after each successful takeAsync.
func (l *loop) asyncDone() {
	l.async.count.Add(-1)
	l.serving.Done()
}

// reply sends a status and, if that is OK, the body.
func (l *loop) reply(h header, status fuse.Status, body ...byte) {
	var buf [outHeaderSize + unsafe.Sizeof(fuse.CreateOut{})]byte
	reply := buf[:outHeaderSize]
	if status.Ok() {
		reply = append(reply, body...)
	}
	binary.NativeEndian.PutUint32(reply[0:], uint32(len(reply)))
	binary.NativeEndian.PutUint32(reply[4:], uint32(-int32(status)))
	binary.NativeEndian.PutUint64(reply[8:], h.unique)
	l.send(h, reply)
}

// interruptAsync handles an INTERRUPT if its target awaits an asynchronous reply, and reports
// whether no handler needs it. The target ends early only if its caller is being killed, or as U34 allows.
func (l *loop) interruptAsync(request []byte) bool {
	if len(request) < inHeaderSize+8 {
		return false
	}
	unique := binary.NativeEndian.Uint64(request[inHeaderSize:])
	l.async.mu.Lock()
	defer l.async.mu.Unlock()
	p := l.async.pending[unique]
	if p == nil {
		return false
	}
	if p.stopWatch == nil {
		var ctx context.Context
		ctx, p.stopWatch = context.WithCancel(context.Background())
		op, interrupted := p.h.opcode, vfs.InterruptCheck(proc.Threads{}, p.h.thread, l.hasOutage)
		interruptible := op == opFsync || op == opFlush || p.handled && isInterruptible(op) // the rest have submitted
		go vfs.WatchCaller(ctx, func() bool { return (proc.Threads{}).Killed(p.h.thread) || interruptible && interrupted() }, func() {
			if l.completeAsync(unique, fuse.Status(unix.EINTR)) {
				l.onKilled()
			}
		})
	}
	return !p.handled
}

// cancelAsyncReplies fails all pending requests with EINTR, after the connection has ended.
func (l *loop) cancelAsyncReplies() {
	l.async.mu.Lock()
	var all []uint64
	for unique := range l.async.pending {
		all = append(all, unique)
	}
	l.async.mu.Unlock()
	for _, unique := range all {
		l.completeAsync(unique, fuse.Status(unix.EINTR))
	}
}
