package bench

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/ids"

	"golang.org/x/sys/unix"
)

// tcpBaseline is a member that exchanges data over plain TCP, without any protocol. It measures the
// upper bound that the machine allows, using the same processes as the real benchmark.
//
// For throughput, senders saturate their sockets, using buffers as large as the rings. In a closed
// loop, each sender sends one message to all peers and waits for a short acknowledgement from each.
type tcpBaseline struct {
	load        Load
	rank        ids.Rank
	out         []net.Conn // one per peer, if this member is a sender
	in          []net.Conn // one per sending peer
	transferred atomic.Uint64
	latencies   chan Histogram // receives the result of sendClosedLoop
	file        *syncedFile    // nil unless load.Sync is set
	done        sync.WaitGroup
}

// ackSize is the length of an acknowledgement in bytes.
const ackSize = 8

// maxPortion is the maximum size of one socket read or write in bytes.
const maxPortion = 1 << 20

// splitAddr splits a worker's address into those of its fabric and its TCP baseline.
func splitAddr(s string) (fabric, raw string) {
	fabric, raw, _ = strings.Cut(s, " ")
	return fabric, raw
}

// newTCPBaseline dials all peers if this member is a sender, and accepts a connection from every
// other sender. All members call it concurrently.
func newTCPBaseline(load Load, rank ids.Rank, addrs []string, l net.Listener, dir string) (_ *tcpBaseline, err error) {
	b := &tcpBaseline{load: load, rank: rank, latencies: make(chan Histogram, 1)}
	expect := load.Senders
	if int(rank) < load.Senders {
		expect--
		for r, addr := range addrs {
			if ids.Rank(r) == rank {
				continue
			}
			_, raw := splitAddr(addr)
			c, err := net.Dial("tcp", raw)
			if err != nil {
				b.close()
				return nil, err
			}
			b.out = append(b.out, c)
		}
	}
	for range expect {
		c, err := l.Accept()
		if err != nil {
			b.close()
			return nil, err
		}
		b.in = append(b.in, c)
	}
	if load.Sync { // done last, so that a failure does not leave peers waiting for a connection
		if b.file, err = newSyncedFile(filepath.Join(dir, fmt.Sprintf("bare%d", rank+1))); err != nil {
			b.close()
			return nil, err
		}
	}
	return b, nil
}

// measure runs the load. It counts bytes received, or round trips in a closed loop.
func (b *tcpBaseline) measure() (c Measurement, err error) {
	counting := &atomic.Bool{}
	if b.load.ClosedLoop {
		b.done.Go(func() { b.sendClosedLoop(counting) })
		for _, conn := range b.in {
			b.done.Go(func() { b.acknowledge(conn) })
		}
	} else {
		for _, conn := range b.out {
			b.done.Go(func() { b.write(conn) })
		}
		for _, conn := range b.in {
			b.done.Go(func() { b.read(conn) })
		}
	}
	t := time.NewTimer(b.load.WarmUp)
	<-t.C
	counting.Store(true)
	cpu, start, before := cpuTime(), time.Now(), b.transferred.Load()
	t.Reset(b.load.Time)
	<-t.C
	c = Measurement{Delivered: b.transferred.Load() - before, Elapsed: time.Since(start), CPU: cpuTime() - cpu}
	for _, conn := range b.out {
		_ = conn.SetDeadline(time.Now())
	}
	if b.load.ClosedLoop && len(b.out) > 0 {
		c.Latency = <-b.latencies
	}
	return c, nil
}

// sendClosedLoop sends one message at a time to all peers, until a socket fails or times out.
func (b *tcpBaseline) sendClosedLoop(counting *atomic.Bool) {
	if len(b.out) == 0 {
		return
	}
	var latency Histogram
	defer func() { b.latencies <- latency }()
	p, a := make([]byte, b.load.Size), make([]byte, ackSize)
	for {
		count, start := counting.Load(), time.Now()
		for _, conn := range b.out {
			if _, err := conn.Write(p); err != nil {
				return
			}
		}
		if b.file != nil && b.file.add(p) != nil {
			return
		}
		for _, conn := range b.out {
			if _, err := io.ReadFull(conn, a); err != nil {
				return
			}
		}
		if count {
			latency.Add(time.Since(start))
		}
		b.transferred.Add(1)
	}
}

// acknowledge replies to each message received on conn.
func (b *tcpBaseline) acknowledge(conn net.Conn) {
	p, a := make([]byte, b.load.Size), make([]byte, ackSize)
	for {
		if _, err := io.ReadFull(conn, p); err != nil {
			return
		}
		if b.file != nil && b.file.add(p) != nil {
			return
		}
		if _, err := conn.Write(a); err != nil {
			return
		}
	}
}

// syncedFile stands in for the log: it is written sequentially and synced after every write.
type syncedFile struct {
	mu  sync.Mutex
	f   *os.File
	off int64
}

// syncedSize is the size at which a syncedFile wraps around. Like the dfs log, the file is filled
// with zeros in advance, because the first write to a block that is merely allocated costs a
// metadata update.
const syncedSize = 16 << 20

func newSyncedFile(name string) (*syncedFile, error) {
	f, err := os.Create(name)
	if err != nil {
		return nil, err
	}
	_, err = f.Write(make([]byte, syncedSize))
	if err := errors.Join(err, f.Sync()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &syncedFile{f: f}, nil
}

// add appends p and makes it durable.
func (s *syncedFile) add(p []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.off+int64(len(p)) > syncedSize {
		s.off = 0
	}
	if _, err := s.f.WriteAt(p, s.off); err != nil {
		return err
	}
	s.off += int64(len(p))
	return unix.Fdatasync(int(s.f.Fd()))
}

func (b *tcpBaseline) write(c net.Conn) {
	ring := make([]byte, b.load.Ring)
	for at := 0; ; at = (at + maxPortion) % len(ring) {
		if _, err := c.Write(ring[at:min(at+maxPortion, len(ring))]); err != nil {
			return
		}
	}
}

func (b *tcpBaseline) read(c net.Conn) {
	ring := make([]byte, b.load.Ring)
	for at := 0; ; {
		n, err := c.Read(ring[at:min(at+maxPortion, len(ring))])
		b.transferred.Add(uint64(n))
		if err != nil {
			return
		}
		at += n
		if at == len(ring) {
			at = 0
		}
	}
}

func (b *tcpBaseline) close() {
	for _, c := range append(b.out, b.in...) {
		_ = c.Close()
	}
	b.done.Wait()
	if b.file != nil {
		_ = b.file.f.Close()
	}
}
