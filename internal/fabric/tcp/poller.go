package tcp

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/linux/sched"
)

// pollerCount returns the number of pollers per Fabric. Each occupies an OS thread.
func pollerCount() int { return max(1, min(4, runtime.NumCPU()/4)) }

// poller reads several sockets on one goroutine. It notifies the owner once for all sockets
// that are ready together.
type poller struct {
	f             *Fabric
	epoll         int // epoll(7) descriptor
	stopFD        int // eventfd(2) that stops the poller; its key is 0
	reader        sync.WaitGroup
	closeOnce     sync.Once
	releaseThread func() // undoes the thread reservation made by start

	// These belong to run.
	mayBlock bool     // it has a processor of its own to keep in epoll_wait
	parking  *os.File // a duplicate of epoll that the runtime's netpoller watches, or nil

	mu      sync.Mutex
	conns   map[int32]*polledConn // by epoll key; keys are never reused
	lastKey int32
}

// polledConn is a connection registered with a poller.
type polledConn struct {
	c    *conn
	d    *decoder
	buf  []byte
	done chan error // receives the error that ended reading
}

// newPoller returns a poller that is idle until start. The caller must close it.
func newPoller(f *Fabric) (*poller, error) {
	p := &poller{f: f, releaseThread: func() {}, conns: map[int32]*polledConn{}}
	var err error
	if p.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return nil, os.NewSyscallError("epoll_create1", err)
	}
	if err := unix.SetNonblock(p.epoll, true); err != nil { // required by the runtime's netpoller; see park
		_ = unix.Close(p.epoll)
		return nil, os.NewSyscallError("fcntl", err)
	}
	if p.stopFD, err = unix.Eventfd(0, unix.EFD_CLOEXEC); err != nil {
		_ = unix.Close(p.epoll)
		return nil, os.NewSyscallError("eventfd", err)
	}
	if err := p.watch(p.stopFD, 0); err != nil {
		return nil, errors.Join(err, p.close())
	}
	return p, nil
}

func (p *poller) watch(fd int, key int32) error {
	event := unix.EpollEvent{Events: unix.EPOLLIN, Fd: key}
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(p.epoll, unix.EPOLL_CTL_ADD, fd, &event))
}

func (p *poller) start() {
	p.releaseThread = sched.Reserve(1)
	p.mayBlock = sched.Reserving()
	p.reader.Go(p.run)
}

// close stops the poller. All of its connections must have ended.
func (p *poller) close() (err error) {
	p.closeOnce.Do(func() {
		_, err = unix.Write(p.stopFD, []byte{1, 0, 0, 0, 0, 0, 0, 0})
		p.reader.Wait()
		p.releaseThread()
		err = errors.Join(err, unix.Close(p.stopFD), unix.Close(p.epoll))
	})
	return err
}

// read registers c with the poller and blocks until reading fails.
func (p *poller) read(c *conn, d *decoder, buf []byte) error {
	r := &polledConn{c: c, d: d, buf: buf, done: make(chan error, 1)}
	p.mu.Lock()
	p.lastKey++
	key := p.lastKey
	p.conns[key] = r
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.conns, key)
	}()
	if err := p.watch(c.sock.fd, key); err != nil {
		return err
	}
	return <-r.done
}

func (p *poller) run() {
	defer p.stopParking()
	events := make([]unix.EpollEvent, 64)
	var turns sched.Rescheduler
	var w activity
	for {
		turns.MaybeYield()
		n, err := p.wait(&w, events)
		if err != nil && !errors.Is(err, unix.EINTR) {
			panic(fmt.Sprintf("fabric/tcp: epoll_wait: %v", err)) // only invalid arguments can cause this
		}
		landed := false
		drained := true
		for _, e := range events[:max(0, n)] {
			if e.Fd == 0 {
				return
			}
			p.mu.Lock()
			r := p.conns[e.Fd]
			p.mu.Unlock()
			connLanded, connDrained := p.readOnce(r)
			landed = landed || connLanded
			drained = drained && connDrained
		}
		p.f.notify(landed, drained)
	}
}

// activity tracks the event rate, which selects how a poller waits. A busy poller blocks in
// epoll_wait, so that the kernel wakes it directly. An idle poller parks in the runtime's
// netpoller: a blocking system call keeps the runtime's sysmon thread polling for milliseconds, and
// an idle node would pay that on every heartbeat.
type activity struct {
	last      time.Time // time of the last wakeup
	burst     int       // consecutive wakeups at most burstGap apart
	busyUntil time.Time // the poller counts as busy until this time
}

const (
	burstGap    = 5 * time.Millisecond
	burstLength = 16
	busyPeriod  = time.Second // how long a poller stays busy after a burst of burstLength wakeups
)

// wait blocks until events are ready and updates w.
func (p *poller) wait(w *activity, events []unix.EpollEvent) (n int, err error) {
	if left := w.busyUntil.Sub(w.last); left > 0 && p.mayBlock {
		p.stopParking()
		n, err = unix.EpollWait(p.epoll, events, int(left.Milliseconds())+1)
	}
	if n == 0 && err == nil {
		n, err = p.park(events)
	}
	now := time.Now()
	w.burst++
	if now.Sub(w.last) > burstGap {
		w.burst = 0
	}
	w.last = now
	if w.burst >= burstLength {
		w.busyUntil = now.Add(busyPeriod)
	}
	return n, err
}

// park waits for events in the runtime's netpoller. It uses a duplicate of the epoll descriptor, so
// that the netpoller watches it only until stopParking.
func (p *poller) park(events []unix.EpollEvent) (n int, err error) {
	if p.parking == nil {
		fd, err := unix.FcntlInt(uintptr(p.epoll), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return unix.EpollWait(p.epoll, events, -1) // out of descriptors
		}
		p.parking = os.NewFile(uintptr(fd), "epoll")
	}
	rc, err := p.parking.SyscallConn()
	if err != nil {
		return 0, err
	}
	err = rc.Read(func(fd uintptr) bool {
		n = sched.Poll(int(fd), events)
		return n > 0
	})
	return n, err
}

func (p *poller) stopParking() {
	if p.parking != nil {
		_ = p.parking.Close() // cannot fail
		p.parking = nil
	}
}

// readOnce reads from r once. It reports whether a write completed and whether the socket is
// drained.
func (p *poller) readOnce(r *polledConn) (landed, drained bool) {
	n, drained, err := r.c.read(r.d, r.buf)
	r.c.countReceived(n)
	if err != nil {
		_ = unix.EpollCtl(p.epoll, unix.EPOLL_CTL_DEL, r.c.sock.fd, nil)
		r.done <- err
	}
	return r.d.takeLanded(), drained
}
