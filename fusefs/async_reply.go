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
)

// A request that waits for nothing but other nodes, and whose answer needs nothing but what they say, keeps no goroutine waiting. Its reader
// begins it and goes on, and whoever learns that it is over answers. To wake a goroutine for that costs two switches between threads.

// promises are the requests that will be answered so, by the kernel's number.
type asyncReplies struct {
	count atomic.Int64 // that are not answered yet

	mu      sync.Mutex
	pending map[uint64]*asyncReply
}

type asyncReply struct {
	h         header
	began     time.Time
	stopWatch context.CancelFunc // ends the watching of a caller who got a signal; nil: he got none
}

// promise has a request begun, and reports whether it will be answered: if not, nothing has happened.
func (l *loop) beginAsync(h header, request []byte) bool {
	l.serving.Add(1)
	l.async.count.Add(1)
	l.async.mu.Lock()
	l.async.pending[h.unique] = &asyncReply{h: h, began: time.Now()}
	l.async.mu.Unlock()
	if l.begin(h, request, func(status fuse.Status, body ...byte) bool { return l.completeAsync(h.unique, status, body...) }) {
		return true
	}
	p := l.takeAsync(h.unique)
	if p == nil {
		return true // it was answered meanwhile: the caller was killed, or the connection has ended
	}
	l.asyncDone()
	if p.stopWatch != nil {
		// The INTERRUPT that was taken is for who serves the request now: this has the kernel send it again.
		l.reply(header{opcode: opInterrupt, unique: h.unique | interruptBit}, fuse.Status(unix.EAGAIN))
	}
	return false
}

// take ends a promise. It returns nil if somebody else has done so.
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

// keep answers a request that was promised, and reports whether it was not answered before.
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

// kept is called once for each promise that was open.
func (l *loop) asyncDone() {
	l.async.count.Add(-1)
	l.serving.Done()
}

// say answers with a status and, if that is OK, what follows it.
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

// signalled takes note of an INTERRUPT, and reports whether it was for a request that is promised. That is answered early only if the
// caller is being killed, as others are (caller).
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
		go watchForKill(ctx, func() {
			if l.completeAsync(unique, fuse.Status(unix.EINTR)) {
				l.onKilled()
			}
		}, p.h.thread)
	}
	return true
}

// breakPromises answers all that were promised, when nobody waits for them any more.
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
