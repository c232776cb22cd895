package service

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/sched"
	"dfs/internal/service/order"

	"golang.org/x/sys/unix"
)

const (
	maxEvents = 1024      // sockets that one batch reads from
	maxBatch  = 1 << 20   // bytes that one batch reads
	maxRead   = 256 << 10 // bytes that one batch reads from one socket
	maxAccept = 256       // connections that one batch opens

	// After a batch from minGather sockets, the next may wait up to maxGatherPauses times.
	minGather, maxGatherPauses = 8, 8
	gatherPause                = 50 * time.Microsecond // the kernel's timer slack adds as much

	// admissionTime is how long new clients wait for a copy that is not serving before it refuses
	// them.
	admissionTime = 2 * time.Second
	// refuseInterval is how often a copy that refuses clients closes those that have connected.
	refuseInterval = 20 * time.Millisecond
)

// A front is the clients' side of a copy. One goroutine reads all sockets that are readable into a
// batch, submits it, and waits until the local server has executed it. The busier the service, the
// larger the batches, and clients that send faster than it executes wait in the kernel (SV6).
type front struct {
	log     *slog.Logger
	timeout time.Duration // see Config.Timeout
	limit   int           // see Config.ClientBuffer
	tls     *terminator   // nil without TLS
	excused atomic.Int64  // until when the server has had long work, by sched.SinceBoot

	address  string
	file     *os.File // owns listener
	listener int
	epoll    int
	bell     int // an eventfd that interrupts the wait for sockets

	links   chan *link
	events  []unix.EpollEvent
	scratch []byte
	writers sync.WaitGroup

	mu      sync.Mutex
	byID    map[uint64]*conn
	byFD    map[int32]*conn // those that are being read
	lastID  uint64
	pending []*conn // those with news for the next batch
	touched []*conn // those with staged output
}

// A link connects the front to the stream for as long as the copy serves.
type link struct {
	ctx      context.Context // its end closes all clients, after the batch in flight unless lost is closed
	lost     <-chan struct{} // closed if the batch in flight will not be answered
	submit   func(events []byte)
	executed chan struct{} // receives a value for each batch, once its replies are on their way
	done     chan struct{} // closed when the front no longer uses the link
}

// listen binds an address. Clients wait until run is called.
func listen(cfg *Config, profile string) (*front, error) {
	terminator, err := newTerminator(cfg, profile)
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", cfg.Listen) // accepted sockets inherit the options of the listener
	if errors.Is(err, unix.EADDRINUSE) {
		return nil, hint.Add(errs.New(errs.Busy, "address %s is already in use", cfg.Listen),
			"choose another one with --listen, or stop the program that has it; to see which: ss -ltnp")
	}
	if err != nil {
		return nil, hint.Add(errs.Wrap(errs.Invalid, err, "cannot listen on %s", cfg.Listen),
			"give --listen an address of this machine, such as 127.0.0.1:6379")
	}
	defer l.Close()
	f := &front{
		log: cfg.Logger, timeout: cfg.Timeout, limit: int(cfg.ClientBuffer), address: l.Addr().String(),
		tls:   terminator,
		links: make(chan *link), events: make([]unix.EpollEvent, maxEvents), scratch: make([]byte, maxRead),
		byID: map[uint64]*conn{}, byFD: map[int32]*conn{}, epoll: -1, bell: -1,
	}
	if err := f.open(l.(*net.TCPListener)); err != nil {
		f.close()
		return nil, errs.Wrap(errs.IO, err, "listen on %s", cfg.Listen)
	}
	return f, nil
}

func (f *front) open(l *net.TCPListener) (err error) {
	if f.file, err = l.File(); err != nil {
		return err
	}
	f.listener = int(f.file.Fd())
	if f.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return err
	}
	if f.bell, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err != nil {
		return err
	}
	return errors.Join(unix.SetNonblock(f.listener, true), f.watch(f.listener), f.watch(f.bell),
		unix.SetsockoptInt(f.listener, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1),
		unix.SetsockoptInt(f.listener, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1),
		unix.SetsockoptInt(f.listener, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 300))
}

func (f *front) watch(fd int) error {
	return unix.EpollCtl(f.epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd)})
}

// close releases the address, and gives slow clients a moment to take their last replies. run must
// have returned.
func (f *front) close() {
	f.file.Close()
	written := make(chan struct{})
	go func() {
		f.writers.Wait()
		close(written)
	}()
	select {
	case <-written:
	case <-time.After(lingerTime):
	}
	unix.Close(f.epoll)
	unix.Close(f.bell)
}

func (f *front) ring() { unix.Write(f.bell, []byte{1, 0, 0, 0, 0, 0, 0, 0}) }

// run serves each link that it receives, until stop is closed.
func (f *front) run(stop <-chan struct{}) {
	for {
		l, ok := await(f, f.links, stop, admissionTime, func() bool { return true })
		if !ok {
			return
		}
		f.serve(l)
		f.finishAll()
		close(l.done)
	}
}

// await receives from c, unless stop is closed first. If that takes longer than timeout, it calls
// late, and unless that returns false, refuses new clients from then on (SV3).
func await[T any](f *front, c <-chan T, stop <-chan struct{}, timeout time.Duration, late func() bool) (v T, ok bool) {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for refusing := false; ; {
		select {
		case v = <-c:
			return v, true
		case <-stop:
			return v, false
		case <-timer.C:
		}
		refusing = refusing || late()
		if !refusing {
			timer.Reset(timeout)
			continue
		}
		f.refuse()
		timer.Reset(refuseInterval)
	}
}

func (f *front) refuse() {
	for range maxEvents {
		fd, _, err := unix.Accept4(f.listener, unix.SOCK_CLOEXEC)
		if err != nil {
			return
		}
		unix.Close(fd)
	}
}

func (f *front) serve(l *link) {
	rung := make(chan struct{})
	context.AfterFunc(l.ctx, func() {
		f.ring()
		close(rung)
	})
	defer func() { <-rung }()
	var batch []byte
	for n := 0; l.ctx.Err() == nil; {
		// An empty batch tells whether the copy still works, for the sake of clients that only
		// listen.
		var err error
		n = f.gather(n)
		if n == 0 {
			n, err = unix.EpollWait(f.epoll, f.events, int(f.timeout.Milliseconds()/2+1))
		}
		if err != nil {
			continue // a signal
		}
		batch = f.collect(batch[:0], f.events[:n])
		if len(batch) == 0 && (n > 0 || !f.hasClients()) {
			continue
		}
		l.submit(batch)
		await(f, l.executed, l.lost, f.timeout, f.stalled)
	}
}

// gather returns the number of sockets in events that are ready. If the last batch had several,
// their clients are likely to send again at once, and gather waits for them while they keep coming.
// A batch costs as much as dozens of requests, and without this the clients would take turns in two.
func (f *front) gather(last int) int {
	n := sched.Poll(f.epoll, f.events)
	if last < minGather {
		return n
	}
	f.mu.Lock()
	expected := min(n+last, len(f.byFD), maxEvents)
	f.mu.Unlock()
	for before, pauses := -1, 0; before < n && n < expected && pauses < maxGatherPauses; pauses++ {
		sched.Pause(gatherPause)
		before = n
		n = sched.Poll(f.epoll, f.events)
	}
	return n
}

// setWaiting notes that the server begins or ends long work, which does not count towards the timeout.
func (f *front) setWaiting(waiting bool) {
	if waiting {
		f.excused.Store(math.MaxInt64)
	} else {
		f.excused.Store(int64(sched.SinceBoot()))
	}
}

func (f *front) stalled() bool {
	if sched.SinceBoot()-time.Duration(f.excused.Load()) < f.timeout {
		return false
	}
	f.log.Warn("closing all clients: the node has no quorum, or the server does not respond", "timeout", f.timeout)
	f.finishAll()
	return true
}

func (f *front) hasClients() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.byID) > 0
}

// collect appends the events of the sockets that are ready to a batch.
func (f *front) collect(batch []byte, ready []unix.EpollEvent) []byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	share := f.scratch[:min(maxRead, maxBatch/max(1, len(ready)))]
	if slices.ContainsFunc(ready, func(e unix.EpollEvent) bool { return int(e.Fd) == f.bell }) {
		unix.Read(f.bell, share) // before the news, which may ring it again
	}
	pending := f.pending
	f.pending = nil
	for _, c := range pending {
		batch = f.appendNews(batch, c)
	}
	for _, e := range ready {
		if c := f.byFD[e.Fd]; c != nil {
			batch = f.read(batch, c, share)
		} else if int(e.Fd) == f.listener {
			batch = f.accept(batch)
		}
	}
	return batch
}

func (f *front) accept(batch []byte) []byte {
	for range maxAccept {
		fd, _, err := unix.Accept4(f.listener, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
		if err == unix.EMFILE || err == unix.ENFILE {
			f.shed()
		}
		if err != nil {
			break
		}
		c := &conn{id: f.lastID + 1, fd: fd, credit: f.limit}
		if f.tls != nil {
			if c.proxy, c.fd, err = f.tls.accept(fd); err != nil {
				continue
			}
			f.writers.Go(c.proxy.run)
		}
		if f.watch(c.fd) != nil {
			unix.Close(c.fd)
			continue
		}
		f.lastID = c.id
		f.byID[c.id] = c
		f.byFD[int32(c.fd)] = c
		batch = order.AppendEvent(batch, order.Event{Action: order.Open, Conn: c.id, Bytes: uint64(c.credit)})
	}
	return batch
}

// shed ignores the listener for a second, because the process has no descriptor for another client.
func (f *front) shed() {
	f.log.Warn("cannot accept a client: too many open files")
	unix.EpollCtl(f.epoll, unix.EPOLL_CTL_DEL, f.listener, nil)
	f.writers.Go(func() {
		time.Sleep(time.Second)
		f.watch(f.listener)
	})
}

// read reads a socket once.
func (f *front) read(batch []byte, c *conn, buffer []byte) []byte {
	switch n, err := sched.Read(c.fd, buffer); {
	case n > 0:
		return order.AppendEvent(batch, order.Event{Action: order.Data, Conn: c.id, Data: buffer[:n]})
	case err == nil:
		c.eof = true
		f.stopReading(c)
		f.remind(c)
	case err != unix.EAGAIN && err != unix.EINTR:
		f.drop(c)
	}
	return batch
}
