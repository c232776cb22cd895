package conn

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

	"dfs/fusefs/internal/proc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/sched"
)

// Conn reads and dispatches the requests of one kernel connection; see the package comment.
type Conn struct {
	fd         int
	cfg        Config
	handler    Handler
	protocol   *fuse.ProtocolServer
	unreadable []byte // a PROT_NONE page; see ExtendSize
	// users counts the notifications in progress, and one more until Close. The last user closes fd.
	users         atomic.Int32
	disconnecting atomic.Bool // no further notification starts
	copiesPages   atomic.Bool // see copied_pages.go

	large sync.Pool // *[]byte of MaxIO+headRoom
	small sync.Pool // *[]byte of maxInlineReply

	mu             sync.Mutex
	slots          []*readerSlot
	vacant         []*readerSlot
	reading        int             // number of occupied slots
	idle           int             // number of goroutines waiting for a slot
	detachedReqs   map[uint64]bool // the requests being served detached, and whether their handlers have asked for that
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
	requests       atomic.Uint64
	detachedCount  atomic.Uint64 // requests that were detached or answered later
	interrupted    atomic.Uint64 // replies of EINTR
	async          asyncReplies
	background     backgroundRequests
	metrics        requestMetrics
	failures       failureCounts
	slow           slowDiskDetector
	quiescing      quiesceState
	handshake      Handshake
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

// readRequest blocks until it has read a request, and passes it to onReceived.
func (c *Conn) readRequest(slot *readerSlot) (n int, errno syscall.Errno) {
	if len(c.slots) > 1 {
		first := (*uint32)(unsafe.Pointer(&(*slot.buf)[0]))
		atomic.StoreUint32(first, 0)
		slot.firstWord.Store(first)
	}
	n, errno = readDevice(c.fd, *slot.buf)
	if errno == 0 {
		c.onReceived((*slot.buf)[:n])
	}
	slot.firstWord.Store(nil)
	slot.reads.Add(1)
	return n, errno
}

// receiving reports whether the slot has dequeued a request that onReceived has not yet seen.
func (slot *readerSlot) receiving() bool {
	first := slot.firstWord.Load()
	return first != nil && atomic.LoadUint32(first) != 0
}

const (
	barrierSpins = 1000                  // most requests are short
	barrierSleep = 20 * time.Microsecond // the longest take 100 µs to copy
)

// ReadBarrier waits until OnPieceReceived has seen every piece that other readers dequeued before
// the call.
func (c *Conn) ReadBarrier() {
	for _, slot := range c.slots {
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

// acquireSlotLocked returns a vacant slot, or nil if there is none or reading has stopped.
func (c *Conn) acquireSlotLocked() *readerSlot {
	if len(c.vacant) == 0 || c.ended || c.quiescing.stopped.Load() {
		return nil
	}
	slot := c.vacant[len(c.vacant)-1]
	c.vacant = c.vacant[:len(c.vacant)-1]
	c.reading++
	return slot
}

// Detach must be called by the handler of a request before it waits. It hands the reader's slot to another
// goroutine, unless the request has lost it already.
func (c *Conn) Detach(unique uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, slot := range c.slots {
		c.detachBusyLocked(slot, unique)
	}
	if _, detached := c.detachedReqs[unique]; detached {
		c.detachedReqs[unique] = true
	}
}

// detachLocked gives up a slot in order to serve a request detached. If no reader remains, an idle or new
// goroutine takes over.
func (c *Conn) detachLocked(slot *readerSlot, unique uint64) {
	c.detachedReqs[unique] = false
	c.detachedCount.Add(1)
	c.vacateLocked(slot)
	if c.reading == 0 {
		switch slot := c.acquireSlotLocked(); {
		case slot == nil:
		case c.idle > 0:
			c.idle--
			c.offer <- slot // never blocks: the capacity is maxIdle
		default:
			c.serving.Add(1)
			go c.serve(slot)
		}
	}
}

func (c *Conn) detachBusyLocked(slot *readerSlot, unique uint64) {
	if unique != 0 && slot.busy.CompareAndSwap(unique, 0) {
		c.detachLocked(slot, unique)
	}
}

func (c *Conn) vacateLocked(slot *readerSlot) {
	c.reading--
	c.vacant = append(c.vacant, slot)
}

// rejoin waits for a slot after serving a detached request. It returns nil if the idle pool is full
// or reading has stopped.
func (c *Conn) rejoin(unique uint64) *readerSlot {
	c.mu.Lock()
	delete(c.detachedReqs, unique)
	slot := c.acquireSlotLocked()
	wait := slot == nil && !c.ended && !c.quiescing.stopped.Load() && c.idle < maxIdle
	if wait {
		c.idle++
	}
	c.mu.Unlock()
	if wait {
		return <-c.offer
	}
	return slot
}

// serve reads and serves requests for as long as it can get a slot.
func (c *Conn) serve(slot *readerSlot) {
	defer c.serving.Done()
	var yielder sched.Rescheduler
	var delays proc.DelayMeter
	for slot != nil {
		if c.quiescing.stopped.Load() {
			c.vacate(slot)
			return
		}
		c.publishIfIdle()
		yielder.MaybeYield()
		delays.BeforeRead()
		n, errno := c.readRequest(slot)
		switch errno {
		case 0:
		case unix.EINTR, unix.ENOENT: // ENOENT: the request was interrupted before it was read
			continue
		case unix.EAGAIN: // see stopReading
			continue
		case unix.ECONNABORTED: // aborted during the read; the next read returns ENODEV
			continue
		default: // ENODEV: unmounted; EBADF: see Disconnect
			c.end(slot, errno)
			return
		}
		request := (*slot.buf)[:n]
		h, ok := parseHeader(request)
		delays.AfterRead(h.Thread)
		c.handler.OnRequest(h)
		switch {
		case !ok:
			c.cfg.Logger.Warn("request has an invalid length", "bytes", n, "header", h.length)
		case h.Opcode == OpNotifyReply:
			c.background.endMarker(h.Unique)
		case c.quiescing.postponing.Load() && c.postpone(h, request):
		case h.Opcode == OpInterrupt && c.interruptAsync(request):
		default:
			detached := c.detachedCount.Load()
			slot = c.dispatch(slot, h, n)
			if c.detachedCount.Load() != detached {
				delays.Reset()
			}
		}
	}
}

// dispatch serves the n-byte request in a slot's buffer, and returns the slot to continue with, or nil.
func (c *Conn) dispatch(slot *readerSlot, h Header, n int) *readerSlot {
	buf := slot.buf
	from := &c.large
	if n <= smallReply { // copy it, so that another reader can reuse the buffer
		buf = c.small.Get().(*[]byte)
		from = &c.small
		copy(*buf, (*slot.buf)[:n])
	} else {
		slot.buf = c.large.Get().(*[]byte)
	}
	request := (*buf)[:n]
	to := &c.small
	if h.replySize(request) > maxInlineReply {
		to = &c.large
	}
	reply := to.Get().(*[]byte)
	c.requests.Add(1)
	slot.busy.Store(h.Unique) // cleared if the request is detached
	if c.monitorParked.Load() {
		tasks.Poke(c.wakeMonitor)
	}
	small := to == &c.small
	readsIndex := small && h.Opcode != OpWrite // a write only fills a buffer
	if !small || readsIndex && c.slow.isSlow() {
		c.mu.Lock()
		c.detachBusyLocked(slot, h.Unique)
		c.mu.Unlock()
	}
	took, replied := c.handle(h, request, *reply)
	from.Put(buf)
	to.Put(reply)

	kept := slot.busy.CompareAndSwap(h.Unique, 0)
	if readsIndex && replied && (kept || !c.hasWaited(h.Unique)) {
		c.slow.observe(took)
	}
	if kept {
		return slot
	}
	return c.rejoin(h.Unique)
}

// hasWaited reports whether the handler of a detached request has called Detach.
func (c *Conn) hasWaited(unique uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.detachedReqs[unique]
}

// finishInit starts the remaining readers after INIT.
func (c *Conn) finishInit() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.initialized {
		return
	}
	c.initialized = true
	c.startReadersLocked()
	close(c.ready)
}

// startReadersLocked starts a reader for each vacant slot.
func (c *Conn) startReadersLocked() {
	for slot := c.acquireSlotLocked(); slot != nil; slot = c.acquireSlotLocked() {
		c.serving.Add(1)
		go c.serve(slot)
	}
}

// end records that the connection has ended.
func (c *Conn) end(slot *readerSlot, errno syscall.Errno) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.vacateLocked(slot)
	if c.ended {
		return
	}
	c.ended = true
	c.stopIdleLocked()
	if errno != unix.ENODEV && errno != unix.EBADF || !c.initialized {
		c.err = errno
	}
	if !c.initialized {
		close(c.ready)
	}
	close(c.done)
}

// stopIdleLocked makes the idle goroutines exit.
func (c *Conn) stopIdleLocked() {
	for ; c.idle > 0; c.idle-- {
		c.offer <- nil
	}
}

// drainInterval is how often Drain repeats its interrupts, which a request that is just starting
// may miss.
const drainInterval = 20 * time.Millisecond

// Drain waits for the connection to end, then interrupts the outstanding requests and waits for
// them.
func (c *Conn) Drain() {
	<-c.done
	served := make(chan struct{})
	go func() {
		defer close(served)
		c.serving.Wait()
	}()
	tick := time.NewTicker(drainInterval)
	defer tick.Stop()
	for {
		c.mu.Lock()
		for unique := range c.detachedReqs {
			c.interrupt(unique)
		}
		c.mu.Unlock()
		c.cancelAsyncReplies()
		select {
		case <-served:
			c.releaseThreads()
			return
		case <-tick.C:
		}
	}
}

// interrupt injects an INTERRUPT for a request, as if its caller had received a signal.
func (c *Conn) interrupt(unique uint64) {
	var request [InHeaderSize + 8]byte
	var reply [smallReply]byte
	binary.NativeEndian.PutUint32(request[0:], uint32(len(request)))
	binary.NativeEndian.PutUint32(request[4:], OpInterrupt)
	binary.NativeEndian.PutUint64(request[InHeaderSize:], unique)
	c.protocol.HandleRequest([][]byte{request[:]}, [][]byte{reply[:]})
}

// handle serves one request through go-fuse. It reports how long that took, unless the reply is yet to come.
func (c *Conn) handle(h Header, request, reply []byte) (took time.Duration, replied bool) {
	if h.IsBackground() {
		defer c.background.finish(h)
	}
	began := time.Now()
	served := request
	if h.Opcode == OpSyncfs {
		served = asFsyncDir(request)
	}
	n, _ := c.protocol.HandleRequest([][]byte{served}, [][]byte{reply})
	if h.Opcode == OpInterrupt {
		// Its target may have called ReplyLater since serve looked. go-fuse has
		// then consumed the INTERRUPT, and the kernel will not send another.
		c.interruptAsync(request)
	}
	for statusOf(reply[:n]) == StatusPostponed {
		if c.addPostponed(request) {
			return 0, false
		}
		n, _ = c.protocol.HandleRequest([][]byte{served}, [][]byte{reply})
	}
	if statusOf(reply[:n]) == StatusLater {
		if c.async.count.Load() > 0 { // otherwise the reply has been sent already
			c.async.corked.CompareAndSwap(0, 1)
		}
		return 0, false
	}
	took = time.Since(began)
	c.metrics.count(h.Opcode, took)
	if n > 0 { // FORGET and the like have no reply
		c.send(h, reply[:n])
	}
	if h.Opcode == OpInit {
		c.onInit(Handshake{slices.Clone(request), slices.Clone(reply[:n])})
		c.finishInit()
	}
	return took, true
}

// WholeFilesystem is the handle of an FSYNCDIR that stands for SYNCFS. No open directory may have it.
const WholeFilesystem = 1<<64 - 1

// asFsyncDir converts a SYNCFS, which go-fuse does not know, to an FSYNCDIR with the handle WholeFilesystem.
func asFsyncDir(request []byte) []byte {
	in := &fuse.FsyncIn{Fh: WholeFilesystem}
	copy(BytesOf(&in.InHeader), request)
	in.Opcode = OpFsyncdir
	in.Length = uint32(len(BytesOf(in)))
	return BytesOf(in)
}

// statusOf returns the status in a reply, which may be empty.
func statusOf(reply []byte) fuse.Status {
	if len(reply) < outHeaderSize {
		return fuse.OK
	}
	return fuse.Status(-int32(binary.NativeEndian.Uint32(reply[4:])))
}

// send sends a reply, or EIO if the Store has failed. A handler may then have seen rows as absent.
func (c *Conn) send(h Header, reply []byte) {
	if statusOf(reply) == fuse.EINTR {
		c.interrupted.Add(1)
	}
	if c.cfg.StoreErr != nil && h.Opcode != OpInterrupt && c.cfg.StoreErr() != nil {
		status := -int32(unix.EIO)
		reply = reply[:outHeaderSize]
		binary.NativeEndian.PutUint32(reply[0:], outHeaderSize)
		binary.NativeEndian.PutUint32(reply[4:], uint32(status))
	}
	c.failures.count(statusOf(reply))
	// Some errors are expected. ENOENT: the request is gone, for example because its caller was
	// killed. ENODEV: the connection has ended, which the readers detect too. EINVAL: there was no
	// INTERRUPT to resend.
	errno := writeDevice(c.fd, reply)
	if errno != 0 && errno != unix.ENOENT && errno != unix.ENODEV && (errno != unix.EINVAL || h.Opcode != OpInterrupt) {
		c.cfg.Logger.Warn("the kernel rejected a reply", "opcode", h.Opcode, "bytes", len(reply), "error", errno)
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
