package fusefs

import (
	"encoding/binary"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/sched"
)

// loop serves one connection to the kernel (U6). Readers take requests with blocking reads. Whoever has read a
// request answers it: it never moves from one goroutine to another. A request that may have to wait, or is large, is
// answered apart: its goroutine gives up its place as a reader for the time, and if nobody else waits for requests
// then, another goroutine takes the place. Who has to wait unexpectedly is relieved of it. So there is always a reader.
// While the disk is slow, all are answered apart. What only has to be heard of other nodes is answered by whoever hears it (promise.go).
//
// On few processors there is one reader. With two, of which each request wakes the one that has waited for longer, opening, reading
// and closing a file took up to a third longer.
type loop struct {
	fd              int
	protocol        *fuse.ProtocolServer
	canServeInline  func(h header, request []byte) bool // says that a request can be answered without waiting
	tryWrite        func(request []byte) bool           // serves a WRITE if that needs no waiting, and says whether it did
	onRequest       func(h header)                      // told of each request before it is served
	onWriteReceived func(request []byte)                // told of each WRITE once it is read
	// begin serves a request that is answered later, by answer. If it returns false, it has done nothing.
	begin    func(h header, request []byte, answer replyFunc) bool
	onKilled func() // told of callers who were killed while they waited for such an answer
	log      func(msg string, args ...any)
	onInit   func(initHandshake) // told of INIT and its answer, before anything else is served

	large sync.Pool // *[]byte of maxIO+headRoom
	small sync.Pool // *[]byte of quickReply

	mu             sync.Mutex
	slots          []*readerSlot // all
	vacant         []*readerSlot
	reading        int                 // places that are taken
	idle           int                 // goroutines that wait for a place
	detachedReqs   map[uint64]struct{} // requests that are being answered apart, by the kernel's number
	ended          bool
	err            error // why the connection ended, nil if by unmounting
	initialized    bool
	ready          chan struct{}    // closed when INIT was answered, or the connection ended before
	done           chan struct{}    // closed when the connection has ended
	offer          chan *readerSlot // to those who are idle; nil: there will be none
	serving        sync.WaitGroup
	releaseThreads func() // gives back what start took
	inlineCount    atomic.Uint64
	detachedCount  atomic.Uint64
	async          asyncReplies
	metrics        requestMetrics
	slow           slowDiskDetector
	quiescing      quiesceState
	handshake      initHandshake
}

// place is what it takes to be a reader.
type readerSlot struct {
	buf      *[]byte
	busy     atomic.Uint64 // the kernel's number of the request that the reader answers himself, or 0
	lastBusy uint64        // what busy was when relieve looked last

	// first is where the request that is being read begins: a 0 is there until the kernel has taken it off its queue. It is nil between two
	// requests, and always if there is no other reader.
	firstWord atomic.Pointer[uint32]
	reads     atomic.Uint64 // how many were
}

// next waits for a request, reads it, and tells came of a WRITE.
func (l *loop) readRequest(slot *readerSlot) (n int, errno syscall.Errno) {
	if len(l.slots) > 1 {
		first := (*uint32)(unsafe.Pointer(&(*slot.buf)[0]))
		atomic.StoreUint32(first, 0)
		slot.firstWord.Store(first)
	}
	n, errno = readDevice(l.fd, *slot.buf)
	if errno == 0 {
		if h, ok := parseHeader((*slot.buf)[:n]); ok && h.opcode == opWrite {
			l.onWriteReceived((*slot.buf)[:n])
		}
	}
	slot.firstWord.Store(nil)
	slot.reads.Add(1)
	return n, errno
}

// midway says whether a request is taken off the queue, and came was not told of it yet.
func (slot *readerSlot) receiving() bool {
	first := slot.firstWord.Load()
	return first != nil && atomic.LoadUint32(first) != 0
}

const (
	barrierSpins = 1000                  // most requests are short
	barrierSleep = 20 * time.Microsecond // and the longest take a tenth of a millisecond
)

// catchUp returns when came was told of all that other readers have taken off the queue before it was called.
func (l *loop) readBarrier() {
	for _, slot := range l.slots {
		read := slot.reads.Load()
		for i := 0; slot.receiving() && slot.reads.Load() == read; i++ {
			if i > barrierSpins {
				time.Sleep(barrierSleep)
			}
		}
	}
}

// maxIdle is how many goroutines are kept for the next requests that have to wait. A new one would have to grow its stack first.
const maxIdle = 16

// readers is how many goroutines wait for requests, each with a thread of its own.
func numReaders() int { return max(1, min(4, runtime.NumCPU()/4)) }

func newLoop(fd int, protocol *fuse.ProtocolServer) *loop {
	l := &loop{fd: fd, protocol: protocol, detachedReqs: map[uint64]struct{}{}, async: asyncReplies{pending: map[uint64]*asyncReply{}}, ready: make(chan struct{}), done: make(chan struct{}), offer: make(chan *readerSlot, maxIdle)}
	l.large.New = func() any { b := make([]byte, maxIO+headRoom); return &b }
	l.small.New = func() any { b := make([]byte, maxInlineReply); return &b }
	return l
}

// start begins to serve. The first request is INIT, and nothing may be answered before it: there is one reader until then.
func (l *loop) start() {
	l.prepare()
	l.serving.Add(1)
	go l.serve(l.acquireSlotLocked())
	go l.monitorStalls()
}

func (l *loop) prepare() {
	l.releaseThreads = sched.Reserve(numReaders())
	for range numReaders() {
		l.slots = append(l.slots, &readerSlot{buf: l.large.Get().(*[]byte)})
	}
	l.vacant = slices.Clone(l.slots)
}

// takeLocked makes the caller a reader if there is a place.
func (l *loop) acquireSlotLocked() *readerSlot {
	if len(l.vacant) == 0 || l.ended || l.quiescing.stopped.Load() {
		return nil
	}
	slot := l.vacant[len(l.vacant)-1]
	l.vacant = l.vacant[:len(l.vacant)-1]
	l.reading++
	return slot
}

// leave gives a place up to answer a request apart. If nobody else reads, somebody who is idle does, or somebody new.
func (l *loop) detach(slot *readerSlot, unique uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.detachLocked(slot, unique)
}

func (l *loop) detachLocked(slot *readerSlot, unique uint64) {
	l.detachedReqs[unique] = struct{}{}
	l.vacateLocked(slot)
	if l.reading == 0 {
		switch slot := l.acquireSlotLocked(); {
		case slot == nil:
		case l.idle > 0:
			l.idle--
			l.offer <- slot // has room for all who are idle
		default:
			l.serving.Add(1)
			go l.serve(slot)
		}
	}
}

// relievePeriod is how long a reader may take to answer a request, or twice that.
const stallCheckInterval = 100 * time.Millisecond

// relieve has somebody else read when a reader has to wait after all, until the connection has ended: the majority may be lost, or data
// turn out to be elsewhere, after it was found that a request needs no waiting. Until then not even a signal would get through.
func (l *loop) monitorStalls() {
	tick := time.NewTicker(stallCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-l.done:
			return
		case <-tick.C:
		}
		l.mu.Lock()
		for _, slot := range l.slots {
			unique := slot.busy.Load()
			if unique == slot.lastBusy {
				l.detachBusyLocked(slot, unique)
			}
			slot.lastBusy = unique
		}
		l.mu.Unlock()
	}
}

func (l *loop) detachBusyLocked(slot *readerSlot, unique uint64) {
	if unique != 0 && slot.busy.CompareAndSwap(unique, 0) {
		l.detachLocked(slot, unique)
	}
}

// relieveAll relieves every reader of the request that he answers: one of them is about to wait.
func (l *loop) detachAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, slot := range l.slots {
		l.detachBusyLocked(slot, slot.busy.Load())
	}
}

func (l *loop) vacateLocked(slot *readerSlot) {
	l.reading--
	l.vacant = append(l.vacant, slot)
}

// isApart says that a request is being answered apart.
func (l *loop) isDetached(unique uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, detached := l.detachedReqs[unique]
	return detached
}

// rejoin makes the caller, who has answered a request apart, a reader again once there is a place. It returns nil if there
// are others enough who wait for one, and when the connection has ended.
func (l *loop) rejoin(unique uint64) *readerSlot {
	l.mu.Lock()
	delete(l.detachedReqs, unique)
	slot := l.acquireSlotLocked()
	wait := slot == nil && !l.ended && !l.quiescing.stopped.Load() && l.idle < maxIdle
	if wait {
		l.idle++
	}
	l.mu.Unlock()
	if wait {
		return <-l.offer
	}
	return slot
}

// serve reads and answers requests until it is not needed any more.
func (l *loop) serve(slot *readerSlot) {
	defer l.serving.Done()
	var yielder sched.Rescheduler
	for slot != nil {
		if l.quiescing.stopped.Load() {
			l.vacate(slot)
			return
		}
		yielder.MaybeYield()
		n, errno := l.readRequest(slot)
		switch errno {
		case 0:
		case unix.EINTR, unix.ENOENT: // ENOENT: the caller was interrupted before we could read it
			continue
		case unix.EAGAIN: // see stop
			continue
		case unix.ECONNABORTED: // somebody ended the connection while the request was being read: the next read says ENODEV, as always
			continue
		default: // ENODEV: unmounted
			l.end(slot, errno)
			return
		}
		request := (*slot.buf)[:n]
		h, ok := parseHeader(request)
		l.onRequest(h)
		switch {
		case !ok:
			l.log("request with a wrong length", "bytes", n, "header", h.length)
		case l.quiescing.postponing.Load() && l.postpone(h, request):
		case h.opcode == opInterrupt && l.interruptAsync(request):
		default:
			slot = l.dispatch(slot, h, n, h.replySize(request) <= maxInlineReply && l.canServeInline(h, request))
		}
	}
}

// answerAt serves a request of n bytes and returns a place to go on from, or nil. Ready says that it needs no waiting for other nodes.
func (l *loop) dispatch(slot *readerSlot, h header, n int, ready bool) *readerSlot {
	request, from := slot.buf, &l.large
	if n <= smallReply { // so that another reader can take the place at once
		request, from = l.small.Get().(*[]byte), &l.small
		copy(*request, (*slot.buf)[:n])
	} else {
		slot.buf = l.large.Get().(*[]byte)
	}
	slot.busy.Store(h.unique) // until somebody else has the place
	if h.opcode == opWrite && l.tryWrite((*request)[:n]) {
		l.replyWrite(h, n-inHeaderSize-writeInSize)
		from.Put(request)
		return l.keepSlot(slot, h)
	}
	quick := !l.slow.isSlow()
	if quick && !ready && l.beginAsync(h, (*request)[:n]) {
		l.detachedCount.Add(1)
		from.Put(request)
		return l.keepSlot(slot, h)
	}
	inline := ready && quick
	to := &l.small
	if h.replySize((*request)[:n]) > maxInlineReply {
		to = &l.large
	}
	reply := to.Get().(*[]byte)
	if inline {
		l.inlineCount.Add(1)
	} else {
		l.detachedCount.Add(1)
		if slot.busy.CompareAndSwap(h.unique, 0) {
			l.detach(slot, h.unique)
		}
	}
	if took := l.handle((*request)[:n], *reply); ready {
		l.slow.observe(took)
	}
	from.Put(request)
	to.Put(reply)
	if inline {
		return l.keepSlot(slot, h)
	}
	return l.rejoin(h.unique)
}

// stay returns a place for who has served a request as a reader: his own, unless he was relieved of it.
func (l *loop) keepSlot(slot *readerSlot, h header) *readerSlot {
	if slot.busy.CompareAndSwap(h.unique, 0) {
		return slot
	}
	return l.rejoin(h.unique)
}

// greet opens the other places once INIT was answered.
func (l *loop) finishInit() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.initialized {
		return
	}
	l.initialized = true
	l.startReadersLocked()
	close(l.ready)
}

// fillLocked opens all places.
func (l *loop) startReadersLocked() {
	for slot := l.acquireSlotLocked(); slot != nil; slot = l.acquireSlotLocked() {
		l.serving.Add(1)
		go l.serve(slot)
	}
}

// end notes that the connection is gone.
func (l *loop) end(slot *readerSlot, errno syscall.Errno) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.vacateLocked(slot)
	if l.ended {
		return
	}
	l.ended = true
	l.stopIdleLocked()
	if errno != unix.ENODEV || !l.initialized {
		l.err = errno
	}
	if !l.initialized {
		close(l.ready)
	}
	close(l.done)
}

// dismissLocked tells those who are idle that there will be no place.
func (l *loop) stopIdleLocked() {
	for ; l.idle > 0; l.idle-- {
		l.offer <- nil
	}
}

// drainPeriod is how often requests that wait are told that nobody waits for them: one may just be about to.
const drainInterval = 20 * time.Millisecond

// drain returns when the connection has ended and everything is answered.
func (l *loop) drain() {
	<-l.done
	served := make(chan struct{})
	go func() {
		defer close(served)
		l.serving.Wait()
	}()
	tick := time.NewTicker(drainInterval)
	defer tick.Stop()
	for {
		l.mu.Lock()
		for unique := range l.detachedReqs {
			l.interrupt(unique)
		}
		l.mu.Unlock()
		l.cancelAsyncReplies()
		select {
		case <-served:
			l.releaseThreads()
			return
		case <-tick.C:
		}
	}
}

// interrupt does what the kernel does when the caller of a request got a signal.
func (l *loop) interrupt(unique uint64) {
	var request [inHeaderSize + 8]byte
	var reply [smallReply]byte
	binary.NativeEndian.PutUint32(request[0:], uint32(len(request)))
	binary.NativeEndian.PutUint32(request[4:], opInterrupt)
	binary.NativeEndian.PutUint64(request[inHeaderSize:], unique)
	l.protocol.HandleRequest([][]byte{request[:]}, [][]byte{reply[:]})
}

// answer serves one request and writes the reply.
func (l *loop) handle(request, reply []byte) (took time.Duration) {
	h, _ := parseHeader(request)
	began := time.Now()
	n, _ := l.protocol.HandleRequest([][]byte{request}, [][]byte{reply})
	for isPostponedReply(reply[:n]) {
		if l.addPostponed(request) {
			return 0
		}
		n, _ = l.protocol.HandleRequest([][]byte{request}, [][]byte{reply})
	}
	took = time.Since(began)
	l.metrics.count(h.opcode, took)
	if n > 0 { // FORGET and the like have no reply
		l.send(h, reply[:n])
	}
	if h.opcode == opInit {
		l.handshake = initHandshake{slices.Clone(request), slices.Clone(reply[:n])}
		l.onInit(l.handshake)
		l.finishInit()
	}
	return took
}

// written answers a WRITE of so many bytes. That took no time to speak of.
func (l *loop) replyWrite(h header, bytes int) {
	var reply [outHeaderSize + 8]byte // with fuse_write_out
	binary.NativeEndian.PutUint32(reply[0:], uint32(len(reply)))
	binary.NativeEndian.PutUint64(reply[8:], h.unique)
	binary.NativeEndian.PutUint32(reply[outHeaderSize:], uint32(bytes))
	l.inlineCount.Add(1)
	l.metrics.count(h.opcode, 0)
	l.send(h, reply[:])
}

func (l *loop) send(h header, reply []byte) {
	// ENOENT: the request is not there any more, for example because its caller was killed. The connection may
	// also be gone meanwhile; the readers see that too. EINVAL: there was no INTERRUPT that could be sent again.
	errno := writeDevice(l.fd, reply)
	if errno != 0 && errno != unix.ENOENT && errno != unix.ENODEV && (errno != unix.EINVAL || h.opcode != opInterrupt) {
		l.log("a reply was refused by the kernel", "opcode", h.opcode, "bytes", len(reply), "error", errno)
	}
}

// readNext waits for a request and reads it.
func readDevice(fd int, slot []byte) (int, syscall.Errno) {
	n, _, errno := syscall.Syscall(syscall.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(&slot[0])), uintptr(len(slot)))
	return int(n), errno
}

// quickReply is up to where a reply is made by the reader, and written without telling the Go scheduler about the
// system call: the copy is short, and giving the processor away and back costs more than it.
const maxInlineReply = 16 << 10

func writeDevice(fd int, slot []byte) (errno syscall.Errno) {
	for {
		call := syscall.Syscall
		if len(slot) <= maxInlineReply {
			call = syscall.RawSyscall
		}
		if _, _, errno = call(syscall.SYS_WRITE, uintptr(fd), uintptr(unsafe.Pointer(&slot[0])), uintptr(len(slot))); errno != unix.EINTR {
			return errno
		}
	}
}
