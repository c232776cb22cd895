package clientlink

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"

	"dfs/internal/leaf/errs"
	"dfs/shards/router"
)

// Kind is the type of a frame.
type Kind byte

// The kinds of frames. KindHello is the first byte of a plain connection, so it differs from the
// first byte of TLS and of a link between nodes.
const (
	KindHello     Kind = 'C' // Hello, from the client
	KindWelcome   Kind = 'W' // Welcome, from the node
	KindHeartbeat Kind = 'H' // no body
	KindRouter    Kind = 'R' // a message of package router
	KindRequest   Kind = 'Q' // Request, from the client
	KindReply     Kind = 'A' // Reply, from the node
	KindCluster   Kind = 'S' // Cluster, from the client's home node
	KindPlacement Kind = 'P' // a placement.Map, from the client's home node
	KindDisown    Kind = 'D' // no body; the node is no longer the client's home
)

const headerSize = 5

// bodyLimits holds the maximum body size of each kind of frame, in bytes (CL3).
var bodyLimits = map[Kind]int{
	KindHello: 16 << 10, KindWelcome: 64 << 10, KindHeartbeat: 0, KindRouter: router.MaxMessage,
	KindRequest: 1 << 10, KindReply: 4 << 20, KindCluster: 1 << 20, KindPlacement: 1 << 20, KindDisown: 0,
}

func appendFrame(b []byte, kind Kind, body []byte) []byte {
	return append(binary.LittleEndian.AppendUint32(append(b, byte(kind)), uint32(len(body))), body...)
}

// readHeader returns the kind and the body size of the next frame.
func readHeader(r io.Reader) (Kind, int, error) {
	var head [headerSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, 0, errs.Wrap(errs.Unavailable, err, "read from the connection")
	}
	kind, size := Kind(head[0]), binary.LittleEndian.Uint32(head[1:])
	if limit, known := bodyLimits[kind]; !known || uint64(size) > uint64(limit) {
		return 0, 0, errs.New(errs.Invalid, "malformed frame of kind %q and %d bytes", kind, size)
	}
	return kind, int(size), nil
}

func readBody(r io.Reader, size int) ([]byte, error) {
	body := make([]byte, size)
	if _, err := io.ReadFull(r, body); err != nil {
		return nil, errs.Wrap(errs.Unavailable, err, "read from the connection")
	}
	return body, nil
}

// Read reads one frame of the given kind and decodes its JSON body. It consumes nothing beyond the
// frame. It fails with errs.Unavailable if reading fails, and errs.Invalid for malformed input.
func Read[T any](r io.Reader, want Kind) (v T, err error) {
	kind, size, err := readHeader(r)
	if err != nil {
		return v, err
	}
	if kind != want {
		return v, errs.New(errs.Invalid, "received a frame of kind %q instead of %q", kind, want)
	}
	body, err := readBody(r, size)
	if err != nil {
		return v, err
	}
	return Decode[T](body)
}

// Write writes one frame with v as its JSON body. It fails with errs.Unavailable.
func Write(w io.Writer, kind Kind, v any) error {
	if _, err := w.Write(appendFrame(nil, kind, Encode(v))); err != nil {
		return errs.Wrap(errs.Unavailable, err, "write to the connection")
	}
	return nil
}

// Encode returns the JSON body of one of this package's messages.
func Encode(v any) []byte {
	body, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("clientlink: encode %T: %v", v, err))
	}
	return body
}

// Decode parses a JSON body. It ignores unknown fields, which a newer peer may send, and fails with
// errs.Invalid.
func Decode[T any](body []byte) (v T, err error) {
	if err := json.Unmarshal(body, &v); err != nil {
		return v, errs.Wrap(errs.Invalid, err, "malformed message")
	}
	return v, nil
}
