package clientlink

import (
	"encoding/binary"
	"io"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/rpc"
	"dfs/shards/wire"
)

// Kind is the type of a frame.
type Kind byte

// The kinds of frames. KindHello is the first byte of a plain connection, so it differs from the
// first byte of TLS and of a link between nodes.
const (
	KindHello     Kind = 'C' // Hello, from the client
	KindWelcome   Kind = 'W' // an rpc.Reply with a Welcome, from the node
	KindHeartbeat Kind = 'H' // no body
	KindRouter    Kind = 'R' // a message of package router
	KindRequest   Kind = 'Q' // an ID and an rpc.Request, from the client
	KindReply     Kind = 'A' // the request's ID and an rpc.Reply, from the node
	KindCancel    Kind = 'X' // the ID of a request whose caller has given up
	KindCluster   Kind = 'S' // Cluster, from the client's home node
	KindPlacement Kind = 'P' // a placement.Map, from the client's home node
	KindDisown    Kind = 'D' // no body; the node is no longer the client's home
	KindLandmark  Kind = 'L' // a landmark.Landmark of the root group, from the node
	KindStream    Kind = 'B' // the next bytes of a Conn.Stream
)

const headerSize = 5

// bodyLimits holds the maximum body size of each kind of frame, in bytes (CL3).
var bodyLimits = map[Kind]int{
	KindHello: 16 << 10, KindWelcome: 64 << 10, KindHeartbeat: 0, KindRouter: wire.MaxMessage,
	KindRequest: 1 << 10, KindReply: 4 << 20, KindCancel: idSize,
	KindCluster: 1 << 20, KindPlacement: 1 << 20, KindDisown: 0, KindStream: writePortion, KindLandmark: 128,
}

func appendFrame(b []byte, kind Kind, body []byte) []byte {
	return append(appendHeader(b, kind, len(body)), body...)
}

func appendHeader(b []byte, kind Kind, size int) []byte {
	return binary.LittleEndian.AppendUint32(append(b, byte(kind)), uint32(size))
}

// readHeader returns the kind and the body size of the next frame.
func readHeader(r io.Reader) (Kind, int, error) {
	var head [headerSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, 0, errs.Wrap(errs.Unavailable, err, "read from the connection")
	}
	kind := Kind(head[0])
	size := binary.LittleEndian.Uint32(head[1:])
	if limit, known := bodyLimits[kind]; !known || uint64(size) > uint64(limit) {
		return 0, 0, errs.New(errs.Invalid, "malformed frame of kind %q and %d bytes", kind, size)
	}
	return kind, int(size), nil
}

func readBody(r io.Reader, size int) ([]byte, error) {
	body := buffers.Get(size)
	if _, err := io.ReadFull(r, body); err != nil {
		return nil, errs.Wrap(errs.Unavailable, err, "read from the connection")
	}
	return body, nil
}

// Read returns the body of one frame of the given kind. It consumes nothing beyond the frame. It fails
// with errs.Unavailable if reading fails, and errs.Invalid for malformed input.
func Read(r io.Reader, want Kind) ([]byte, error) {
	kind, size, err := readHeader(r)
	if err != nil {
		return nil, err
	}
	if kind != want {
		return nil, errs.New(errs.Invalid, "received a frame of kind %q instead of %q", kind, want)
	}
	return readBody(r, size)
}

// Write writes one frame. It fails with errs.Unavailable.
func Write(w io.Writer, kind Kind, body []byte) error {
	if _, err := w.Write(appendFrame(nil, kind, body)); err != nil {
		return errs.Wrap(errs.Unavailable, err, "write to the connection")
	}
	return nil
}

// Greet sends a Hello and waits for the Welcome. It fails like Write and Read, or with the node's
// refusal, for which rpc.Answered is true.
func Greet(nc io.ReadWriter, h Hello) (Welcome, error) {
	if err := Write(nc, KindHello, rpc.Marshal(h)); err != nil {
		return Welcome{}, err
	}
	reply, err := Read(nc, KindWelcome)
	if err != nil {
		return Welcome{}, err
	}
	return rpc.ParseReply[Welcome](reply)
}

// ReadHello reads what Greet sends. It fails like Read, and like dataformat.Build.CheckClient for a
// cluster of format f.
func ReadHello(r io.Reader, f dataformat.Format) (Hello, error) {
	body, err := Read(r, KindHello)
	if err == nil {
		err = rpc.BuildOf(body).CheckClient("the client", f)
	}
	if err != nil {
		return Hello{}, err
	}
	return rpc.Unmarshal[Hello](body)
}
