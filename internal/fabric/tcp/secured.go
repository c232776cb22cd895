package tcp

import (
	"bufio"
	"errors"
	"net"
	"sync"
	"syscall"
)

const (
	// flushBytes is the largest batch that Flush itself sends. A larger one is worth waking the writer
	// goroutine, which encrypts in parallel.
	flushBytes = 64 << 10
	// encryptBytes is how much of a batch is encrypted for one system call.
	encryptBytes = 256 << 10
	// readBudget is how much a poller reads from one secured connection before it turns to the others.
	readBudget = 256 << 10
)

// errDrained ends a read of a secured connection. Like a timeout, it leaves the connection usable.
var errDrained net.Error = syscall.EAGAIN

// A wire is the connection below TLS. It passes everything through until the handshakes are over.
// From then on it never blocks, which reduces TLS to a codec: a secured connection is then written by
// Flush and read by a poller, with no more wakeups than a plain one.
type wire struct {
	net.Conn
	sock *socket // set once the handshakes are over

	// These belong to the reader.
	budget  int  // bytes that Read may still take from the socket
	drained bool // the last read has emptied the socket

	mu        sync.Mutex // TLS also writes while it reads, to answer a key update
	encrypted *batch     // records that were written
}

// SyscallConn lets Config.Secure look at the socket.
func (w *wire) SyscallConn() (syscall.RawConn, error) { return w.Conn.(syscall.Conn).SyscallConn() }

func (w *wire) Read(p []byte) (int, error) {
	if w.sock == nil {
		return w.Conn.Read(p)
	}
	if w.drained || w.budget <= 0 {
		return 0, errDrained
	}
	n, err := w.sock.readInto(p)
	w.budget -= n
	w.drained = n < len(p)
	if n == 0 && err == nil {
		return 0, errDrained
	}
	return n, err
}

func (w *wire) Write(p []byte) (int, error) {
	if w.sock == nil {
		return w.Conn.Write(p)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return copy(w.encrypted.extend(len(p)), p), nil
}

// secured is a socket with TLS on top of it. It reads and writes like a socket.
type secured struct {
	wire *wire
	tls  net.Conn

	// These belong to the holder of the send token.
	merge   *bufio.Writer // joins short pieces, which would otherwise cost one record each
	sending *batch        // records on their way to the socket
}

// newSecured switches w over to s.
func newSecured(tls net.Conn, w *wire, s *socket) *secured {
	w.sock = s
	w.encrypted = &batch{}
	return &secured{wire: w, tls: tls, merge: bufio.NewWriterSize(tls, maxTLSRecord), sending: &batch{}}
}

// write is like socket.write. It reports whether all of b has reached the socket.
func (s *secured) write(b *batch, wait bool) (done bool, err error) {
	if !wait && b.size > flushBytes {
		return false, nil
	}
	for {
		if err := s.wire.sock.write(s.sending, wait); err != nil || !s.sending.done() {
			return false, err
		}
		if b.done() {
			return true, nil
		}
		if err := s.encrypt(b); err != nil {
			return false, err
		}
	}
}

// encrypt encrypts the next part of b into sending.
func (s *secured) encrypt(b *batch) error {
	for left := encryptBytes; left > 0 && !b.done(); {
		p := b.unsent(0)
		n, err := s.merge.Write(p[:min(len(p), left)])
		if err != nil {
			return err
		}
		b.advance(n)
		left -= n
	}
	if err := s.merge.Flush(); err != nil {
		return err
	}
	s.sending.reset()
	s.wire.mu.Lock()
	defer s.wire.mu.Unlock()
	s.sending, s.wire.encrypted = s.wire.encrypted, s.sending
	return nil
}

// read is like socket.read. It leaves no whole record inside TLS, where no poller would see it.
func (s *secured) read(d *decoder, buf []byte) (total int, drained bool, err error) {
	s.wire.budget = readBudget
	s.wire.drained = false
	for err == nil {
		var n int
		n, err = s.tls.Read(buf)
		if n > 0 {
			total += n
			if err := d.consume(buf[:n]); err != nil {
				return total, false, err
			}
		}
	}
	if errors.Is(err, errDrained) {
		return total, s.wire.drained, nil
	}
	return total, false, err
}
