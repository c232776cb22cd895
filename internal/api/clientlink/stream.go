package clientlink

import (
	"io"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
)

// Stream returns the byte stream in the frames of KindStream, whose Read takes the place of Receive. Read
// passes the other frames to onFrame, and closes the connection if that fails or is nil. Write blocks
// while the peer does not read. Calls of either must not overlap.
func (c *Conn) Stream(onFrame func(kind Kind, body []byte) error) io.ReadWriteCloser {
	return &stream{conn: c, onFrame: onFrame}
}

type stream struct {
	conn       *Conn
	onFrame    func(Kind, []byte) error
	body, rest []byte // the last frame, and what Read has not returned of it
}

func (s *stream) Read(p []byte) (int, error) {
	for len(s.rest) == 0 {
		kind, body, err := s.conn.Receive()
		switch {
		case err != nil:
		case kind == KindStream:
			buffers.Put(s.body)
			s.body = body
			s.rest = body
		case s.onFrame != nil:
			err = s.onFrame(kind, body)
		default:
			err = errs.New(errs.Invalid, "unexpected frame of kind %q", kind)
		}
		if err != nil {
			return 0, s.conn.Close(err)
		}
	}
	n := copy(p, s.rest)
	s.rest = s.rest[n:]
	return n, nil
}

func (s *stream) Write(p []byte) (written int, _ error) {
	for c := s.conn; written < len(p); {
		c.mu.Lock()
		for c.queued > maxBacklog && c.err == nil {
			c.changed.Wait()
		}
		err := c.err
		c.mu.Unlock()
		if err != nil {
			return written, err
		}
		end := min(len(p), written+writePortion)
		c.Send(KindStream, p[written:end])
		written = end
	}
	return written, nil
}

func (s *stream) Close() error {
	s.conn.Close(errs.New(errs.Unavailable, "the stream was closed"))
	return nil
}
