package conn

import (
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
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
	h         Header
	began     time.Time
	stopWatch context.CancelFunc // stops state.WatchCaller; nil until the caller gets a signal
}

// StatusLater is returned by a handler after ReplyLater. It is not a valid errno and never reaches the
// kernel.
const StatusLater = fuse.Status(513)

// ReplyLater tries to arrange that a request is answered by Reply instead of its handler, which must then
// return StatusLater. It returns false if the request no longer occupies a reader, so that the handler may
// as well wait. signal is the handler's cancel channel.
func (c *Conn) ReplyLater(in *fuse.InHeader, signal <-chan struct{}) bool {
	if in.Unique == 0 || !slices.ContainsFunc(c.slots, func(s *readerSlot) bool { return s.busy.Load() == in.Unique }) {
		return false
	}
	c.detachedCount.Add(1)
	c.addAsync(&asyncReply{h: Header{Opcode: in.Opcode, Unique: in.Unique, Thread: in.Pid}, began: time.Now()})
	select {
	case <-signal: // go-fuse has consumed an INTERRUPT, and the kernel will not send another
		c.watchCaller(in.Unique)
	default:
	}
	return true
}

func (c *Conn) addAsync(p *asyncReply) {
	c.serving.Add(1)
	c.async.count.Add(1)
	c.async.mu.Lock()
	defer c.async.mu.Unlock()
	c.async.pending[p.h.Unique] = p
}

// maxCorkedRequests bounds the requests that are served while an operation waits to be published.
const maxCorkedRequests = 8

// publishIfIdle publishes the operations that callers wait for, unless another request is ready to
// be read. The operations of concurrent callers thus share a round.
func (c *Conn) publishIfIdle() {
	if c.async.corked.Load() == 0 {
		return
	}
	// With several readers, another may take the request, and this one would block.
	if len(c.slots) == 1 && c.async.corked.Add(1) <= maxCorkedRequests && isReadable(c.fd) {
		return
	}
	c.async.corked.Store(0)
	c.handler.Publish()
}

// isReadable reports whether a read of fd would return without blocking.
func isReadable(fd int) bool {
	poll := unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}
	timeout := unix.Timespec{}
	n, _, errno := unix.RawSyscall6(unix.SYS_PPOLL,
		uintptr(unsafe.Pointer(&poll)), 1, uintptr(unsafe.Pointer(&timeout)), 0, 0, 0)
	return errno == 0 && n == 1
}

// takeAsync claims the right to reply to a request. It returns nil if that is already taken.
func (c *Conn) takeAsync(unique uint64) *asyncReply {
	c.async.mu.Lock()
	defer c.async.mu.Unlock()
	p := c.async.pending[unique]
	delete(c.async.pending, unique)
	if p != nil && p.stopWatch != nil {
		p.stopWatch()
	}
	return p
}

// Reply sends the status of a request after ReplyLater and, if that is OK, the body. It returns false if
// the request has already been answered, for example because its caller was killed.
func (c *Conn) Reply(unique uint64, status fuse.Status, body ...byte) bool {
	p := c.takeAsync(unique)
	if p == nil {
		return false
	}
	defer c.asyncDone()
	c.metrics.count(p.h.Opcode, time.Since(p.began))
	c.reply(p.h, status, body...)
	return true
}

// asyncDone must be called once after each successful takeAsync.
func (c *Conn) asyncDone() {
	c.async.count.Add(-1)
	c.serving.Done()
}

// reply sends a status and, if that is OK, the body.
func (c *Conn) reply(h Header, status fuse.Status, body ...byte) {
	var buf [outHeaderSize + unsafe.Sizeof(fuse.CreateOut{})]byte
	reply := buf[:outHeaderSize]
	if status.Ok() {
		reply = append(reply, body...)
	}
	binary.NativeEndian.PutUint32(reply[0:], uint32(len(reply)))
	binary.NativeEndian.PutUint32(reply[4:], uint32(-int32(status)))
	binary.NativeEndian.PutUint64(reply[8:], h.Unique)
	c.send(h, reply)
}

// interruptAsync handles an INTERRUPT if its target awaits an asynchronous reply, and reports
// whether it does. The target ends early only if its caller is being killed, or as U34 allows.
func (c *Conn) interruptAsync(request []byte) bool {
	if len(request) < InHeaderSize+8 {
		return false
	}
	return c.watchCaller(binary.NativeEndian.Uint64(request[InHeaderSize:]))
}

// watchCaller is interruptAsync for the ID of the target.
func (c *Conn) watchCaller(unique uint64) bool {
	c.async.mu.Lock()
	defer c.async.mu.Unlock()
	p := c.async.pending[unique]
	if p == nil {
		return false
	}
	if p.stopWatch == nil {
		var ctx context.Context
		ctx, p.stopWatch = context.WithCancel(context.Background())
		op := p.h.Opcode
		interrupted := state.InterruptCheck(proc.Threads{}, p.h.Thread, c.handler.HasOutage)
		interruptible := op == OpFsync || op == OpFlush // the rest have submitted
		gone := func() bool { return (proc.Threads{}).Killed(p.h.Thread) || interruptible && interrupted() }
		go state.WatchCaller(ctx, nil, gone, func() {
			c.Reply(unique, fuse.Status(unix.EINTR))
		})
	}
	return true
}

// cancelAsyncReplies fails all pending requests with EINTR, after the connection has ended.
func (c *Conn) cancelAsyncReplies() {
	c.async.mu.Lock()
	var all []uint64
	for unique := range c.async.pending {
		all = append(all, unique)
	}
	c.async.mu.Unlock()
	for _, unique := range all {
		c.Reply(unique, fuse.Status(unix.EINTR))
	}
}
