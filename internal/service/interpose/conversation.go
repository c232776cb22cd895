package interpose

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"strings"
	"time"
)

const (
	// internalConn is the lowest identifier of the connections that profiles open.
	internalConn = 1 << 63
	// internalCredit is how much of a reply a conversation holds ahead of its reader.
	internalCredit = 1 << 20
	// internalCalls is the time slice of their steps.
	internalCalls = 1 << 20
)

// internalUser is the account of an adapter, which works whatever passwords clients set.
const internalUser = "dfs-replicate"

// password returns that of internalUser.
func (cfg *Config) password() string {
	return fmt.Sprintf("%x", sha256.Sum256(append([]byte(internalUser), cfg.Seed[:]...)))
}

// maxWait is how far a conversation advances the server's clock to get a reply. It covers the
// pauses of a background thread, and is too short for clients to notice that keys expire early.
const maxWait = 20 * time.Millisecond

// A conversation is an internal connection to the server. It takes steps when it needs a reply.
type conversation struct {
	s        *Server
	conn     uint64
	time     int64
	batch    Batch // the input that the server has not seen yet
	replies  bytes.Buffer
	received uint64 // bytes for which the server has not got new credit
	closed   bool
}

// converse runs f with a new connection, whose steps begin at the given time. The server must not be
// serving clients, whose connections it resets: they may have used up the server's limit.
func (s *Server) converse(time int64, f func(*conversation) error) error {
	defer s.bePatient()()
	s.lastInternal++
	c := &conversation{s: s, conn: s.lastInternal, time: time}
	s.talk = c
	c.step().Reset(0)
	c.batch.Step(time, internalCalls)
	c.batch.Open(c.conn, internalCredit)
	err := f(c)
	s.talk = nil
	c.step().Close(c.conn)
	if final := c.flush(); final != nil {
		return final
	}
	return err
}

// step returns the pending batch, with at least one step.
func (c *conversation) step() *Batch {
	if c.batch.Steps() == 0 {
		c.batch.Step(c.time, internalCalls)
	}
	return &c.batch
}

func (c *conversation) send(p []byte) { c.step().Data(c.conn, p) }

func (c *conversation) sendf(format string, args ...any) { c.send(fmt.Appendf(nil, format, args...)) }

func (c *conversation) flush() error {
	defer c.batch.Clear()
	return c.s.run(&c.batch)
}

func (c *conversation) receive(out Output) {
	c.replies.Write(out.Data)
	c.received += uint64(len(out.Data))
	c.closed = c.closed || out.Closed
}

// await takes steps until more of the reply has arrived.
func (c *conversation) await() error {
	had := c.replies.Len()
	limit := c.time + int64(maxWait)
	c.step().Credit(c.conn, c.received)
	c.received = 0
	for {
		if err := c.flush(); err != nil || c.replies.Len() > had {
			return err
		}
		if c.closed {
			return fmt.Errorf("%w: it closed the connection", ErrBusy)
		}
		if c.s.nextTimer > limit {
			return fmt.Errorf("%w: it does not answer", ErrBusy)
		}
		c.time = max(c.time, c.s.nextTimer)
		c.step()
	}
}

// line returns the next line of the reply, without its end.
func (c *conversation) line() (string, error) {
	for {
		if i := bytes.IndexByte(c.replies.Bytes(), '\n'); i >= 0 {
			return strings.TrimSuffix(string(c.replies.Next(i + 1)[:i]), "\r"), nil
		}
		if err := c.await(); err != nil {
			return "", err
		}
	}
}

// expect reads a line and fails unless it is want.
func (c *conversation) expect(want string) error {
	line, err := c.line()
	if err == nil && line != want {
		return errReply(line)
	}
	return err
}

// block returns the next n bytes of the reply, and skips the line end that follows them. They are
// valid until the next step.
func (c *conversation) block(n int) ([]byte, error) {
	for c.replies.Len()-2 < n {
		if err := c.await(); err != nil {
			return nil, err
		}
	}
	return c.replies.Next(n + 2)[:n], nil
}

func errReply(line string) error { return fmt.Errorf("%w: it replied %.200q", ErrBusy, line) }
