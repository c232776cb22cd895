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

	"dfs/internal/fs/vfs"
	"dfs/internal/linux/sched"
)

// loop reads and dispatches the requests of one kernel connection (U6).
//
// A reader is a goroutine that holds a readerSlot and blocks in read(2). It serves the request that
// it reads; requests never move between goroutines. There are three ways to serve one:
//
//   - inline, keeping the slot, if the request is small and need not wait;
//   - asynchronously, replying from a callback, if it waits only for other nodes (async_reply.go);
//   - detached, giving up the slot, in all other cases and while the disk is slow.
//
// When the last reader detaches, another goroutine takes its slot. A reader that blocks
// unexpectedly is detached by monitorStalls, so there is always a reader.
//
// Machines with few CPUs have one reader. With two, each request wakes the one that has waited
// longer, and an open-read-close cycle took up to a third longer.
type loop struct {
	fd              int
	protocol        *fuse.ProtocolServer
	canServeInline  func(h header, request []byte) bool // reports whether a request need not wait
	tryWrite        func(request []byte) bool           // serves a WRITE without blocking, or returns false
	onRequest       func(h header)                      // called before each request is served
	onWriteReceived func(request []byte)                // called as soon as a WRITE is read
	// begin starts a request with an asynchronous reply. If it returns false, it has done nothing.
	begin    func(h header, request []byte, answer replyFunc) bool
	publish  func() // sends the operations that begin has submitted
	onKilled func() // called when a caller is killed or interrupted while awaiting an asynchronous reply
	log      func(msg string, args ...any)
	storeErr func() error        // see Config.StoreErr
	onInit   func(initHandshake) // called after INIT, before any other request

	// watch returns nil unless a request must be served by handleWatched.
	watch     func(h header, request []byte) *watchedRequest
	hasOutage func() bool // see the function of that name

	large sync.Pool // *[]byte of maxIO+headRoom
	small sync.Pool // *[]byte of maxInlineReply

	mu             sync.Mutex
	slots          []*readerSlot
	vacant         []*readerSlot
	reading        int                 // number of occupied slots
	idle           int                 // number of goroutines waiting for a slot
	detachedReqs   map[uint64]struct{} // IDs of the requests being served detached
	ended          bool
	err            error // why the connection ended; nil after an unmount
	initialized    bool
	ready          chan struct{}    // closed after INIT, or if the connection ends first
	done           chan struct{}    // closed when the connection has ended
	offer          chan *readerSlot // passes a slot to an idle goroutine; nil makes it exit
	serving        sync.WaitGroup
	releaseThreads func()        // undoes the thread reservation of prepare
	monitorParked  atomic.Bool   // monitorStalls waits for wakeMonitor
	wakeMonitor    chan struct{} // capacity 1
	inlineCount    atomic.Uint64
	detachedCount  atomic.Uint64
	async          asyncReplies
	metrics        requestMetrics
	slow           slowDiskDetector
	quiescing      quiesceState
	handshake      initHandshake
}

// readerSlot is the right to read from the connection, with a buffer to read into.
type readerSlot struct {
	buf      *[]byte
	busy     atomic.Uint64 // ID of the request being served in this slot, or 0
	lastBusy uint64        // value of busy at the last stall check

	// firstWord points to the start of buf during a read. The word is 0 until the kernel dequeues a
	// request. The pointer is nil between reads, and always if there is only one slot.
	firstWord atomic.Pointer[uint32]
	reads     atomic.Uint64 // number of completed reads
}

// readRequest blocks until it has read a request, and passes a WRITE to onWriteReceived.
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

// receiving reports whether the slot has dequeued a request that onWriteReceived has not yet seen.
func (slot *readerSlot) receiving() bool {
	first := slot.firstWord.Load()
	return first != nil && atomic.LoadUint32(first) != 0
}

const (
	barrierSpins = 1000                  // most requests are short
	barrierSleep = 20 * time.Microsecond // the longest take 100 µs to copy
)

// readBarrier waits until onWriteReceived has seen every WRITE that other readers dequeued before
// the call.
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

// maxIdle bounds the pool of idle goroutines. Reusing one avoids growing a new stack.
const maxIdle = 16

// numReaders returns the number of reader slots. Each occupies an OS thread.
func numReaders() int { return max(1, min(4, runtime.NumCPU()/4)) }

func newLoop(fd int, protocol *fuse.ProtocolServer) *loop {
	l := &loop{
		fd: fd, protocol: protocol, detachedReqs: map[uint64]struct{}{}, storeErr: func() error { return nil },
		async: asyncReplies{pending: map[uint64]*asyncReply{}}, ready: make(chan struct{}),
		done: make(chan struct{}), offer: make(chan *readerSlot, maxIdle), wakeMonitor: make(chan struct{}, 1),
	}
	l.large.New = func() any { b := make([]byte, maxIO+headRoom); return &b }
	l.small.New = func() any { b := make([]byte, maxInlineReply); return &b }
	return l
}

// start starts serving. There is a single reader until INIT, which must be answered first.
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

// acquireSlotLocked returns a vacant slot, or nil if there is none or reading has stopped.
func (l *loop) acquireSlotLocked() *readerSlot {
	if len(l.vacant) == 0 || l.ended || l.quiescing.stopped.Load() {
		return nil
	}
	slot := l.vacant[len(l.vacant)-1]
	l.vacant = l.vacant[:len(l.vacant)-1]
	l.reading++
	return slot
}

// detach gives up a slot in order to serve a request detached. If no reader remains, an idle or new
// goroutine takes over.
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
			l.offer <- slot // never blocks: the capacity is maxIdle
		default:
			l.serving.Add(1)
			go l.serve(slot)
		}
	}
}

func (l *loop) detachBusyLocked(slot *readerSlot, unique uint64) {
	if unique != 0 && slot.busy.CompareAndSwap(unique, 0) {
		l.detachLocked(slot, unique)
	}
}

// detachAll detaches every busy reader. Call it before blocking on a goroutine that may be a
// reader.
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

// isDetached reports whether a request is being served detached.
func (l *loop) isDetached(unique uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, detached := l.detachedReqs[unique]
	return detached
}

// rejoin waits for a slot after serving a detached request. It returns nil if the idle pool is full
// or reading has stopped.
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

// serve reads and serves requests for as long as it can get a slot.
func (l *loop) serve(slot *readerSlot) {
	defer l.serving.Done()
	var yielder sched.Rescheduler
	for slot != nil {
		if l.quiescing.stopped.Load() {
			l.vacate(slot)
			return
		}
		l.publishIfIdle()
		yielder.MaybeYield()
		n, errno := l.readRequest(slot)
		switch errno {
		case 0:
		case unix.EINTR, unix.ENOENT: // ENOENT: the request was interrupted before it was read
			continue
		case unix.EAGAIN: // see stopReading
			continue
		case unix.ECONNABORTED: // aborted during the read; the next read returns ENODEV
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
			l.log("request has an invalid length", "bytes", n, "header", h.length)
		case l.holdNew(h, request):
		case l.quiescing.postponing.Load() && l.postpone(h, request):
		case h.opcode == opInterrupt && l.interruptAsync(request):
		default:
			slot = l.dispatch(slot, h, n, h.replySize(request) <= maxInlineReply && l.canServeInline(h, request))
		}
	}
}

// dispatch serves the n-byte request in a slot's buffer, and returns the slot to continue with, or
// nil. ready means that the request need not wait for other nodes.
func (l *loop) dispatch(slot *readerSlot, h header, n int, ready bool) *readerSlot {
	request, from := slot.buf, &l.large
	if n <= smallReply { // copy it, so that another reader can reuse the buffer
		request, from = l.small.Get().(*[]byte), &l.small
		copy(*request, (*slot.buf)[:n])
	} else {
		slot.buf = l.large.Get().(*[]byte)
	}
	slot.busy.Store(h.unique) // cleared if the request is detached
	if l.monitorParked.Load() {
		vfs.Poke(l.wakeMonitor)
	}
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
	if w := l.watch(h, (*request)[:n]); w != nil {
		l.handleWatched(h, (*request)[:n], *reply, w)
	} else if took := l.handle((*request)[:n], *reply); ready {
		l.slow.observe(took)
	}
	from.Put(request)
	to.Put(reply)
	if inline {
		return l.keepSlot(slot, h)
	}
	return l.rejoin(h.unique)
}

// keepSlot returns the caller's slot after an inline request, or rejoins if the request was
// detached meanwhile.
func (l *loop) keepSlot(slot *readerSlot, h header) *readerSlot {
	if slot.busy.CompareAndSwap(h.unique, 0) {
		return slot
	}
	return l.rejoin(h.unique)
}

// finishInit starts the remaining readers after INIT.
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

// startReadersLocked starts a reader for each vacant slot.
func (l *loop) startReadersLocked() {
	for slot := l.acquireSlotLocked(); slot != nil; slot = l.acquireSlotLocked() {
		l.serving.Add(1)
		go l.serve(slot)
	}
}

// end records that the connection has ended.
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

// stopIdleLocked makes the idle goroutines exit.
func (l *loop) stopIdleLocked() {
	for ; l.idle > 0; l.idle-- {
		l.offer <- nil
	}
}

// drainInterval is how often drain repeats its interrupts, which a request that is just starting
// may miss.
const drainInterval = 20 * time.Millisecond

// drain waits for the connection to end, then interrupts the outstanding requests and waits for
// them.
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

// interrupt injects an INTERRUPT for a request, as if its caller had received a signal.
func (l *loop) interrupt(unique uint64) {
	var request [inHeaderSize + 8]byte
	var reply [smallReply]byte
	binary.NativeEndian.PutUint32(request[0:], uint32(len(request)))
	binary.NativeEndian.PutUint32(request[4:], opInterrupt)
	binary.NativeEndian.PutUint64(request[inHeaderSize:], unique)
	l.protocol.HandleRequest([][]byte{request[:]}, [][]byte{reply[:]})
}

// handle serves one request through go-fuse and sends the reply.
func (l *loop) handle(request, reply []byte) (took time.Duration) {
	h, _ := parseHeader(request)
	began := time.Now()
	n, _ := l.protocol.HandleRequest([][]byte{request}, [][]byte{reply})
	if h.opcode == opInterrupt {
		// Its target may have entered handleWatched since serve looked. go-fuse has then consumed
		// the INTERRUPT, and the kernel will not send another.
		l.interruptAsync(request)
	}
	for isPostponedReply(reply[:n]) {
		if l.addPostponed(request) {
			return 0
		}
		n, _ = l.protocol.HandleRequest([][]byte{request}, [][]byte{reply})
	}
	took = time.Since(began)
	l.metrics.count(h.opcode, took)
	// FORGET and the like have no reply.
	if failed := l.storeErr(); n > 0 && !(l.awaitsRepair(failed) && l.holdServed(h, request, reply[:n])) {
		l.sendOrFail(h, reply[:n], failed)
	}
	if h.opcode == opInit {
		l.handshake = initHandshake{slices.Clone(request), slices.Clone(reply[:n])}
		l.onInit(l.handshake)
		l.finishInit()
	}
	return took
}

// replyWrite replies to a WRITE that tryWrite served. Its latency is counted as zero.
func (l *loop) replyWrite(h header, bytes int) {
	var reply [outHeaderSize + 8]byte // with fuse_write_out
	binary.NativeEndian.PutUint32(reply[0:], uint32(len(reply)))
	binary.NativeEndian.PutUint64(reply[8:], h.unique)
	binary.NativeEndian.PutUint32(reply[outHeaderSize:], uint32(bytes))
	l.inlineCount.Add(1)
	l.metrics.count(h.opcode, 0)
	l.send(h, reply[:])
}

func (l *loop) send(h header, reply []byte) { l.sendOrFail(h, reply, l.storeErr()) }

// sendOrFail sends a reply, or EIO if the Store had failed by the time that the reply was complete.
func (l *loop) sendOrFail(h header, reply []byte, storeErr error) {
	if storeErr != nil && h.opcode != opInterrupt {
		status := -int32(unix.EIO)
		reply = reply[:outHeaderSize]
		binary.NativeEndian.PutUint32(reply[0:], outHeaderSize)
		binary.NativeEndian.PutUint32(reply[4:], uint32(status))
	}
	// Some errors are expected. ENOENT: the request is gone, for example because its caller was
	// killed. ENODEV: the connection has ended, which the readers detect too. EINVAL: there was no
	// INTERRUPT to resend.
	errno := writeDevice(l.fd, reply)
	if errno != 0 && errno != unix.ENOENT && errno != unix.ENODEV && (errno != unix.EINVAL || h.opcode != opInterrupt) {
		l.log("the kernel rejected a reply", "opcode", h.opcode, "bytes", len(reply), "error", errno)
	}
}

// readDevice blocks until it has read one request.
func readDevice(fd int, buf []byte) (int, syscall.Errno) {
	n, _, errno := syscall.Syscall(syscall.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(&buf[0])), uintptr(len(buf)))
	return int(n), errno
}

// maxInlineReply is the largest reply that is produced inline and written with a raw system call.
// Copying that much costs less than a round trip through the Go scheduler.
const maxInlineReply = 16 << 10

func writeDevice(fd int, buf []byte) (errno syscall.Errno) {
	for {
		call := syscall.Syscall
		if len(buf) <= maxInlineReply {
			call = syscall.RawSyscall
		}
		_, _, errno = call(syscall.SYS_WRITE, uintptr(fd), uintptr(unsafe.Pointer(&buf[0])), uintptr(len(buf)))
		if errno != unix.EINTR {
			return errno
		}
	}
}
