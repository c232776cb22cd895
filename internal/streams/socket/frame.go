package socket

import (
	"bufio"
	"encoding/binary"
	"io"
	"slices"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/rpc"
)

// Name is the socket's name in the data directory.
const Name = "streams.sock"

// encodeHello returns the first request of a program. The header of a frame, the Build at the start of a hello
// and a failure never change, so that ends of any two releases can tell each other why they have no session.
func encodeHello(b dataformat.Build, hasHandler bool) []byte {
	return codec.AppendBool(codec.AppendBytes(nil, rpc.Marshal(struct{ Build dataformat.Build }{b})), hasHandler)
}

const (
	headerSize = 4 + 1 + 8
	maxBody    = 8 << 20
)

// A kind is the type of a frame.
type kind byte

// The kinds, with their bodies. For a request, the body of the reply follows the arrow.
const (
	kindHello   kind = iota // Build, whether there is a Handler -> member ID
	kindFailure             // ends a request: an rpc.Reply with an error
	kindReply               // ends a request
	kindCancel              // ends the context of a request
	kindSubmit              // operation, data -> result
	kindFollow              // stream, position, eager -> only ever a failure
	kindEntries             // for a follow request: entries
	kindCredit              // for a follow request: additional bytes of entries, eager
	kindRequest             // an rpc.Request -> an rpc.Reply
	kindCall                // member ID, request -> response
	kindHandle              // request -> response
)

type frame struct {
	kind kind
	id   uint64
	body []byte
}

// appendFrame appends a frame whose body is what encode appends.
func appendFrame(b []byte, k kind, id uint64, encode func([]byte) []byte) []byte {
	start := len(b)
	b = encode(binary.LittleEndian.AppendUint64(append(b, 0, 0, 0, 0, byte(k)), id))
	binary.LittleEndian.PutUint32(b[start:], uint32(len(b)-start-headerSize))
	return b
}

// concat returns the encoder of a body that consists of parts.
func concat(parts ...[]byte) func([]byte) []byte {
	return func(b []byte) []byte {
		for _, part := range parts {
			b = append(b, part...)
		}
		return b
	}
}

// readFrame reads the next frame. Its body is never nil, and uses buf if that is large enough.
func readFrame(r *bufio.Reader, buf []byte) (frame, error) {
	header, err := r.Peek(headerSize)
	if err != nil {
		return frame{}, err
	}
	size := binary.LittleEndian.Uint32(header)
	f := frame{kind: kind(header[4]), id: binary.LittleEndian.Uint64(header[5:])}
	if size > maxBody {
		return frame{}, errMalformed
	}
	_, _ = r.Discard(headerSize) // cannot fail after Peek
	f.body = slices.Grow(buf[:0], max(1, int(size)))[:size]
	_, err = io.ReadFull(r, f.body)
	return f, err
}

var errMalformed = errs.New(errs.Corrupt, "malformed frame on the socket for streams")

// finish returns errMalformed unless d has read exactly its input.
func finish(d *codec.Decoder) error {
	if !d.Done() {
		return errMalformed
	}
	return nil
}

// outcome returns the frame that ends a request with a response or an error.
func outcome(response []byte, err error) (kind, func([]byte) []byte) {
	if err == nil && len(response) > maxBody {
		err = errs.New(errs.TooLarge, "a response of %d bytes exceeds the limit of %d", len(response), maxBody)
	}
	if err == nil {
		return kindReply, concat(response)
	}
	return kindFailure, concat(rpc.Reply(nil, err))
}

// A load is the cost of the requests in progress in one direction, in bytes. The sender waits to
// stay within maxLoad, and the receiver ends a connection that exceeds it (SK3). Submissions, calls
// and the rest are counted apart, because one class may have to wait for another.
type load [3]int

const (
	maxLoad     = 32 << 20 // of each class
	requestCost = 1 << 10  // in addition to the body
)

// A charge is the share of one request in a load.
type charge struct{ class, cost int }

func chargeFor(k kind, size int) charge {
	switch k {
	case kindSubmit:
		return charge{0, requestCost + size}
	case kindCall:
		return charge{1, requestCost + size}
	}
	return charge{2, requestCost + size}
}

func (l *load) fits(c charge) bool { return l[c.class]+c.cost <= maxLoad }
func (l *load) add(c charge)       { l[c.class] += c.cost }
func (l *load) remove(c charge)    { l[c.class] -= c.cost }
