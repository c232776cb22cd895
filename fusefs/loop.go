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
	fd       int
	protocol *fuse.ProtocolServer
	inline   func(h header, request []byte) bool // says that a request can be answered without waiting
	writeNow func(request []byte) bool           // serves a WRITE if that needs no waiting, and says whether it did
	asked    func(h header)                      // told of each request before it is served
	came     func(request []byte)                // told of each WRITE once it is read
	// begin serves a request that is answered later, by answer. If it returns false, it has done nothing.
	begin  func(h header, request []byte, answer answerer) bool
	gaveUp func() // told of callers who were killed while they waited for such an answer
	log    func(msg string, args ...any)
	agreed func(greeting) // told of INIT and its answer, before anything else is served

	large sync.Pool // *[]byte of maxIO+headRoom
	small sync.Pool // *[]byte of quickReply

	mu       sync.Mutex
	places   []*place // all
	vacant   []*place
	reading  int                 // places that are taken
	idle     int                 // goroutines that wait for a place
	apart    map[uint64]struct{} // requests that are being answered apart, by the kernel's number
	ended    bool
	err      error // why the connection ended, nil if by unmounting
	greeted  bool
	ready    chan struct{} // closed when INIT was answered, or the connection ended before
	gone     chan struct{} // closed when the connection has ended
	offer    chan *place   // to those who are idle; nil: there will be none
	serving  sync.WaitGroup
	threads  func() // gives back what start took
	inlined  atomic.Uint64
	detached atomic.Uint64
	promised promises
	meter    meter
	slow     slowness
	rest     rest
	greeting greeting
}

// place is what it takes to be a reader.
type place struct {
	in   *[]byte
	busy atomic.Uint64 // the kernel's number of the request that the reader answers himself, or 0
	seen uint64        // what busy was when relieve looked last

	// first is where the request that is being read begins: a 0 is there until the kernel has taken it off its queue. It is nil between two
	// requests, and always if there is no other reader.
	first atomic.Pointer[uint32]
	read  atomic.Uint64 // how many were
}

// next waits for a request, reads it, and tells came of a WRITE.
func (l *loop) next(p *place) (n int, errno syscall.Errno) {
	if len(l.places) > 1 {
		first := (*uint32)(unsafe.Pointer(&(*p.in)[0]))
		atomic.StoreUint32(first, 0)
		p.first.Store(first)
	}
	n, errno = readNext(l.fd, *p.in)
	if errno == 0 {
		if h, ok := parseHeader((*p.in)[:n]); ok && h.opcode == opWrite {
			l.came((*p.in)[:n])
		}
	}
	p.first.Store(nil)
	p.read.Add(1)
	return n, errno
}

// midway says whether a request is taken off the queue, and came was not told of it yet.
func (p *place) midway() bool {
	first := p.first.Load()
	return first != nil && atomic.LoadUint32(first) != 0
}

const (
	catchUpSpins = 1000                  // most requests are short
	catchUpPause = 20 * time.Microsecond // and the longest take a tenth of a millisecond
)

// catchUp returns when came was told of all that other readers have taken off the queue before it was called.
func (l *loop) catchUp() {
	for _, p := range l.places {
		read := p.read.Load()
		for i := 0; p.midway() && p.read.Load() == read; i++ {
			if i > catchUpSpins {
				time.Sleep(catchUpPause)
			}
		}
	}
}

// maxIdle is how many goroutines are kept for the next requests that have to wait. A new one would have to grow its stack first.
const maxIdle = 16

// readers is how many goroutines wait for requests, each with a thread of its own.
func readers() int { return max(1, min(4, runtime.NumCPU()/4)) }

func newLoop(fd int, protocol *fuse.ProtocolServer) *loop {
	l := &loop{fd: fd, protocol: protocol, apart: map[uint64]struct{}{}, promised: promises{open: map[uint64]*promise{}}, ready: make(chan struct{}), gone: make(chan struct{}), offer: make(chan *place, maxIdle)}
	l.large.New = func() any { b := make([]byte, maxIO+headRoom); return &b }
	l.small.New = func() any { b := make([]byte, quickReply); return &b }
	return l
}

// start begins to serve. The first request is INIT, and nothing may be answered before it: there is one reader until then.
func (l *loop) start() {
	l.prepare()
	l.serving.Add(1)
	go l.serve(l.takeLocked())
	go l.relieve()
}

func (l *loop) prepare() {
	l.threads = sched.Reserve(readers())
	for range readers() {
		l.places = append(l.places, &place{in: l.large.Get().(*[]byte)})
	}
	l.vacant = slices.Clone(l.places)
}

// takeLocked makes the caller a reader if there is a place.
func (l *loop) takeLocked() *place {
	if len(l.vacant) == 0 || l.ended || l.rest.stopped.Load() {
		return nil
	}
	p := l.vacant[len(l.vacant)-1]
	l.vacant = l.vacant[:len(l.vacant)-1]
	l.reading++
	return p
}

// leave gives a place up to answer a request apart. If nobody else reads, somebody who is idle does, or somebody new.
func (l *loop) leave(p *place, unique uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leaveLocked(p, unique)
}

func (l *loop) leaveLocked(p *place, unique uint64) {
	l.apart[unique] = struct{}{}
	l.vacateLocked(p)
	if l.reading == 0 {
		switch p := l.takeLocked(); {
		case p == nil:
		case l.idle > 0:
			l.idle--
			l.offer <- p // has room for all who are idle
		default:
			l.serving.Add(1)
			go l.serve(p)
		}
	}
}

// relievePeriod is how long a reader may take to answer a request, or twice that.
const relievePeriod = 100 * time.Millisecond

// relieve has somebody else read when a reader has to wait after all, until the connection has ended: the majority may be lost, or data
// turn out to be elsewhere, after it was found that a request needs no waiting. Until then not even a signal would get through.
func (l *loop) relieve() {
	tick := time.NewTicker(relievePeriod)
	defer tick.Stop()
	for {
		select {
		case <-l.gone:
			return
		case <-tick.C:
		}
		l.mu.Lock()
		for _, p := range l.places {
			unique := p.busy.Load()
			if unique == p.seen {
				l.relieveLocked(p, unique)
			}
			p.seen = unique
		}
		l.mu.Unlock()
	}
}

func (l *loop) relieveLocked(p *place, unique uint64) {
	if unique != 0 && p.busy.CompareAndSwap(unique, 0) {
		l.leaveLocked(p, unique)
	}
}

// relieveAll relieves every reader of the request that he answers: one of them is about to wait.
func (l *loop) relieveAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.places {
		l.relieveLocked(p, p.busy.Load())
	}
}

func (l *loop) vacateLocked(p *place) {
	l.reading--
	l.vacant = append(l.vacant, p)
}

// isApart says that a request is being answered apart.
func (l *loop) isApart(unique uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, apart := l.apart[unique]
	return apart
}

// rejoin makes the caller, who has answered a request apart, a reader again once there is a place. It returns nil if there
// are others enough who wait for one, and when the connection has ended.
func (l *loop) rejoin(unique uint64) *place {
	l.mu.Lock()
	delete(l.apart, unique)
	p := l.takeLocked()
	wait := p == nil && !l.ended && !l.rest.stopped.Load() && l.idle < maxIdle
	if wait {
		l.idle++
	}
	l.mu.Unlock()
	if wait {
		return <-l.offer
	}
	return p
}

// serve reads and answers requests until it is not needed any more.
func (l *loop) serve(p *place) {
	defer l.serving.Done()
	var turns sched.Rescheduler
	for p != nil {
		if l.rest.stopped.Load() {
			l.vacate(p)
			return
		}
		turns.MaybeYield()
		n, errno := l.next(p)
		switch errno {
		case 0:
		case unix.EINTR, unix.ENOENT: // ENOENT: the caller was interrupted before we could read it
			continue
		case unix.EAGAIN: // see stop
			continue
		case unix.ECONNABORTED: // somebody ended the connection while the request was being read: the next read says ENODEV, as always
			continue
		default: // ENODEV: unmounted
			l.end(p, errno)
			return
		}
		request := (*p.in)[:n]
		h, ok := parseHeader(request)
		l.asked(h)
		switch {
		case !ok:
			l.log("request with a wrong length", "bytes", n, "header", h.length)
		case l.rest.postpones.Load() && l.postpone(h, request):
		case h.opcode == opInterrupt && l.signalled(request):
		default:
			p = l.answerAt(p, h, n, h.replySize(request) <= quickReply && l.inline(h, request))
		}
	}
}

// answerAt serves a request of n bytes and returns a place to go on from, or nil. Ready says that it needs no waiting for other nodes.
func (l *loop) answerAt(p *place, h header, n int, ready bool) *place {
	request, from := p.in, &l.large
	if n <= smallReply { // so that another reader can take the place at once
		request, from = l.small.Get().(*[]byte), &l.small
		copy(*request, (*p.in)[:n])
	} else {
		p.in = l.large.Get().(*[]byte)
	}
	p.busy.Store(h.unique) // until somebody else has the place
	if h.opcode == opWrite && l.writeNow((*request)[:n]) {
		l.written(h, n-inHeaderSize-writeInSize)
		from.Put(request)
		return l.stay(p, h)
	}
	quick := !l.slow.lately()
	if quick && !ready && l.promise(h, (*request)[:n]) {
		l.detached.Add(1)
		from.Put(request)
		return l.stay(p, h)
	}
	here := ready && quick
	to := &l.small
	if h.replySize((*request)[:n]) > quickReply {
		to = &l.large
	}
	reply := to.Get().(*[]byte)
	if here {
		l.inlined.Add(1)
	} else {
		l.detached.Add(1)
		if p.busy.CompareAndSwap(h.unique, 0) {
			l.leave(p, h.unique)
		}
	}
	if took := l.answer((*request)[:n], *reply); ready {
		l.slow.took(took)
	}
	from.Put(request)
	to.Put(reply)
	if here {
		return l.stay(p, h)
	}
	return l.rejoin(h.unique)
}

// stay returns a place for who has served a request as a reader: his own, unless he was relieved of it.
func (l *loop) stay(p *place, h header) *place {
	if p.busy.CompareAndSwap(h.unique, 0) {
		return p
	}
	return l.rejoin(h.unique)
}

// greet opens the other places once INIT was answered.
func (l *loop) greet() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.greeted {
		return
	}
	l.greeted = true
	l.fillLocked()
	close(l.ready)
}

// fillLocked opens all places.
func (l *loop) fillLocked() {
	for p := l.takeLocked(); p != nil; p = l.takeLocked() {
		l.serving.Add(1)
		go l.serve(p)
	}
}

// end notes that the connection is gone.
func (l *loop) end(p *place, errno syscall.Errno) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.vacateLocked(p)
	if l.ended {
		return
	}
	l.ended = true
	l.dismissLocked()
	if errno != unix.ENODEV || !l.greeted {
		l.err = errno
	}
	if !l.greeted {
		close(l.ready)
	}
	close(l.gone)
}

// dismissLocked tells those who are idle that there will be no place.
func (l *loop) dismissLocked() {
	for ; l.idle > 0; l.idle-- {
		l.offer <- nil
	}
}

// drainPeriod is how often requests that wait are told that nobody waits for them: one may just be about to.
const drainPeriod = 20 * time.Millisecond

// drain returns when the connection has ended and everything is answered.
func (l *loop) drain() {
	<-l.gone
	served := make(chan struct{})
	go func() {
		defer close(served)
		l.serving.Wait()
	}()
	tick := time.NewTicker(drainPeriod)
	defer tick.Stop()
	for {
		l.mu.Lock()
		for unique := range l.apart {
			l.interrupt(unique)
		}
		l.mu.Unlock()
		l.breakPromises()
		select {
		case <-served:
			l.threads()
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
func (l *loop) answer(request, reply []byte) (took time.Duration) {
	h, _ := parseHeader(request)
	began := time.Now()
	n, _ := l.protocol.HandleRequest([][]byte{request}, [][]byte{reply})
	for saysLater(reply[:n]) {
		if l.keepForLater(request) {
			return 0
		}
		n, _ = l.protocol.HandleRequest([][]byte{request}, [][]byte{reply})
	}
	took = time.Since(began)
	l.meter.count(h.opcode, took)
	if n > 0 { // FORGET and the like have no reply
		l.send(h, reply[:n])
	}
	if h.opcode == opInit {
		l.greeting = greeting{slices.Clone(request), slices.Clone(reply[:n])}
		l.agreed(l.greeting)
		l.greet()
	}
	return took
}

// written answers a WRITE of so many bytes. That took no time to speak of.
func (l *loop) written(h header, bytes int) {
	var reply [outHeaderSize + 8]byte // with fuse_write_out
	binary.NativeEndian.PutUint32(reply[0:], uint32(len(reply)))
	binary.NativeEndian.PutUint64(reply[8:], h.unique)
	binary.NativeEndian.PutUint32(reply[outHeaderSize:], uint32(bytes))
	l.inlined.Add(1)
	l.meter.count(h.opcode, 0)
	l.send(h, reply[:])
}

func (l *loop) send(h header, reply []byte) {
	// ENOENT: the request is not there any more, for example because its caller was killed. The connection may
	// also be gone meanwhile; the readers see that too. EINVAL: there was no INTERRUPT that could be sent again.
	errno := writeNow(l.fd, reply)
	if errno != 0 && errno != unix.ENOENT && errno != unix.ENODEV && (errno != unix.EINVAL || h.opcode != opInterrupt) {
		l.log("a reply was refused by the kernel", "opcode", h.opcode, "bytes", len(reply), "error", errno)
	}
}

// readNext waits for a request and reads it.
func readNext(fd int, p []byte) (int, syscall.Errno) {
	n, _, errno := syscall.Syscall(syscall.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)))
	return int(n), errno
}

// quickReply is up to where a reply is made by the reader, and written without telling the Go scheduler about the
// system call: the copy is short, and giving the processor away and back costs more than it.
const quickReply = 16 << 10

func writeNow(fd int, p []byte) (errno syscall.Errno) {
	for {
		call := syscall.Syscall
		if len(p) <= quickReply {
			call = syscall.RawSyscall
		}
		if _, _, errno = call(syscall.SYS_WRITE, uintptr(fd), uintptr(unsafe.Pointer(&p[0])), uintptr(len(p))); errno != unix.EINTR {
			return errno
		}
	}
}
