package service

import (
	"io"
	"math"
	"os"
	"time"

	"dfs/internal/linux/sched"
	"dfs/internal/service/order"

	"golang.org/x/sys/unix"
)

const (
	// lingerTime is how long a closed connection waits for its client to close as well. Closing a
	// socket with unread input would reset the connection, and so discard replies on their way.
	lingerTime = 2 * time.Second
	// keepBuffer is the largest buffer that an idle connection keeps.
	keepBuffer = 16 << 10
	// writePortion is how much a closed connection's client must read within Config.Timeout.
	writePortion = 64 << 10
)

// A conn is a client's connection. front.mu guards it.
type conn struct {
	id   uint64
	fd   int
	eof  bool // the client has closed its side
	told bool // the server knows that

	// The server can write only what the front has room for (SV6).
	credit  int  // bytes that it may still write
	taken   int  // bytes that the socket has taken, and for which it has not got new credit yet
	pending bool // it is in front.pending

	proxy *proxy // nil without TLS

	staged  []byte // output that the client must not see yet
	closing bool   // the server has closed the connection after staged
	touched bool   // it is in front.touched

	// Output that does not fit into the socket is left to a goroutine, which has a duplicate of fd.
	writer *os.File
	queue  [][]byte
	gone   bool // fd is closed
}

// stage holds output of the server until flush.
func (f *front) stage(id uint64, data []byte, closed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	c := f.byID[id]
	if c == nil {
		return
	}
	c.credit -= len(data)
	if !c.touched {
		f.touched = append(f.touched, c)
	}
	c.staged = append(c.staged, data...)
	c.closing = c.closing || closed
	c.touched = true
}

// hasStaged reports whether flush has anything to do.
func (f *front) hasStaged() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.touched) > 0
}

// flush sends the staged output. It does not block.
func (f *front) flush() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.touched {
		c.touched = false
		if !c.gone {
			f.write(c)
		}
		if c.closing && !c.gone {
			f.finish(c)
		}
	}
	clear(f.touched)
	f.touched = f.touched[:0]
}

func (f *front) write(c *conn) {
	rest := c.staged
	if c.writer == nil && len(rest) > 0 {
		n, err := sched.Write(c.fd, rest)
		if err != nil && err != unix.EAGAIN && err != unix.EINTR {
			f.drop(c)
			return
		}
		rest = rest[max(n, 0):]
		f.took(c, max(n, 0))
	}
	if len(rest) > 0 {
		c.queue = append(c.queue, rest)
		f.startWriter(c)
	}
	c.staged = c.staged[:0]
	if len(rest) > 0 || cap(c.staged) > keepBuffer {
		c.staged = nil
	}
}

// took notes that bytes have left the front. Credit costs a batch, so it waits for half the limit.
func (f *front) took(c *conn, n int) {
	c.taken += n
	if c.taken >= f.limit/2 {
		f.remind(c)
	}
}

// remind has the next batch look at a connection, even if its socket has no input.
func (f *front) remind(c *conn) {
	if !c.pending {
		f.pending = append(f.pending, c)
		c.pending = true
	}
	if !c.closing {
		f.ring() // otherwise the server has closed it, and does not wait for the news
	}
}

// appendNews appends the events of a connection that are not input.
func (f *front) appendNews(batch []byte, c *conn) []byte {
	event := order.Event{Conn: c.id}
	c.pending = false
	switch {
	case c.gone:
		event.Action = order.Reset
	case c.eof && !c.told && c.credit > 0:
		// A server that sees the end of the input may close the connection at once, so it must not see
		// it while it has more to write (SV5).
		event.Action = order.Close
		c.told = true
		if c.taken >= f.limit/2 {
			f.remind(c)
		}
	case c.taken > 0:
		event.Action = order.Credit
		event.Bytes = uint64(c.taken)
		c.credit += c.taken
		c.taken = 0
		if c.eof && !c.told {
			f.remind(c)
		}
	default:
		return batch
	}
	return order.AppendEvent(batch, event)
}

// finishUpTo closes the connections up to an ID after the output that was flushed.
func (f *front) finishUpTo(id uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.byID {
		if c.id <= id {
			f.finish(c)
		}
	}
}

func (f *front) finishAll() { f.finishUpTo(math.MaxUint64) }

// finish closes a connection after the output that was flushed (SV5).
func (f *front) finish(c *conn) {
	if !c.eof {
		f.startWriter(c)
	}
	if c.writer != nil {
		c.writer.SetWriteDeadline(time.Now().Add(f.timeout))
	}
	f.release(c)
}

// drop closes a connection at once.
func (f *front) drop(c *conn) {
	if c.writer != nil {
		c.writer.Close()
	}
	c.queue = nil
	f.release(c)
}

func (f *front) release(c *conn) {
	if !c.gone {
		f.stopReading(c)
		unix.Close(c.fd)
		delete(f.byID, c.id)
		c.gone = true
		c.staged = nil
		c.proxy.finish()
		f.remind(c)
	}
}

func (f *front) stopReading(c *conn) {
	if f.byFD[int32(c.fd)] == c {
		delete(f.byFD, int32(c.fd))
		unix.EpollCtl(f.epoll, unix.EPOLL_CTL_DEL, c.fd, nil)
	}
}

func (f *front) startWriter(c *conn) {
	if c.writer != nil {
		return
	}
	fd, err := unix.FcntlInt(uintptr(c.fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		f.drop(c)
		return
	}
	w := os.NewFile(uintptr(fd), "client")
	c.writer = w
	f.writers.Go(func() {
		defer w.Close()
		if f.drain(c, w) {
			linger(w)
		}
	})
}

// drain writes a connection's queue until it is empty. It reports whether the connection is to be
// closed now.
func (f *front) drain(c *conn, w *os.File) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for len(c.queue) > 0 {
		portion := c.queue[0][:min(len(c.queue[0]), writePortion)]
		c.queue[0] = c.queue[0][len(portion):]
		if len(c.queue[0]) == 0 {
			c.queue[0] = nil
			c.queue = c.queue[1:]
		}
		if c.gone {
			w.SetWriteDeadline(time.Now().Add(f.timeout))
		}
		f.mu.Unlock()
		_, err := w.Write(portion)
		f.mu.Lock()
		if err != nil {
			f.drop(c)
			return false
		}
		f.took(c, len(portion))
	}
	c.writer = nil
	return c.gone
}

// linger ends the output of a socket, and discards its input until the client closes it.
func linger(w *os.File) {
	raw, err := w.SyscallConn()
	if err != nil || raw.Control(func(fd uintptr) { unix.Shutdown(int(fd), unix.SHUT_WR) }) != nil {
		return
	}
	w.SetReadDeadline(time.Now().Add(lingerTime))
	io.Copy(io.Discard, w)
}
