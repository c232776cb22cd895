package rpc

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// Frame returns a message as it is sent on a byte stream.
func Frame(message []byte) []byte {
	return append(binary.LittleEndian.AppendUint32(make([]byte, 0, 4+len(message)), uint32(len(message))), message...)
}

// Write sends a message on a byte stream. It fails with errs.Unavailable.
func Write(w io.Writer, message []byte) error {
	if _, err := w.Write(Frame(message)); err != nil {
		return errs.Wrap(errs.Unavailable, err, "send message")
	}
	return nil
}

// Read returns the next message of a byte stream, and consumes nothing beyond it. It fails with
// errs.TooLarge if the message has more than limit bytes, and with errs.Unavailable if r fails.
func Read(r io.Reader, limit int) ([]byte, error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err == io.EOF {
		return nil, errs.New(errs.Unavailable, "the connection was closed without a message")
	} else if err != nil {
		return nil, errs.Wrap(errs.Unavailable, err, "read message")
	}
	size := int64(binary.LittleEndian.Uint32(head[:]))
	if size > int64(limit) {
		return nil, hint.Add(errTooLarge(size, limit), versionHint) // another one may frame its messages differently
	}
	var body bytes.Buffer // grows as data arrives, because a stranger may have sent the length
	if _, err := io.CopyN(&body, r, size); err != nil {
		return nil, errs.Wrap(errs.Unavailable, err, "read message")
	}
	return body.Bytes(), nil
}

// ReadRequest is Read and ParseRequest.
func ReadRequest(r io.Reader, limit int) (Request, error) {
	b, err := Read(r, limit)
	if err != nil {
		return Request{}, err
	}
	return ParseRequest(b)
}

// Over returns a Transport that writes a request to nc, and reads a reply of at most limit bytes. It
// fails like Write and Read. If the context of a call ends first, the error includes
// os.ErrDeadlineExceeded, and nc is of no further use.
func Over(nc net.Conn, limit int) Transport {
	return func(ctx context.Context, request []byte) ([]byte, error) {
		defer context.AfterFunc(ctx, func() { _ = nc.SetDeadline(time.Unix(1, 0)) })()
		if err := Write(nc, request); err != nil {
			return nil, err
		}
		return Read(nc, limit)
	}
}
