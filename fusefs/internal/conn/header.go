package conn

import "encoding/binary"

// Sizes in the FUSE wire format, and of request and reply buffers, in bytes.
const (
	InHeaderSize  = 40
	outHeaderSize = 16
	headRoom      = 4096 // buffer space beyond the data, for the header and fixed part
	smallReply    = 8192 // fits READLINK, all fixed-size replies, and most requests
)

// Header is the part of fuse_in_header that decides how a request is served.
type Header struct {
	length uint32
	Opcode uint32
	Unique uint64 // the request's ID
	Node   uint64
	Thread uint32 // the calling thread; 0 if it is not visible to the mount
}

func parseHeader(b []byte) (Header, bool) {
	if len(b) < InHeaderSize {
		return Header{}, false
	}
	h := Header{
		length: binary.NativeEndian.Uint32(b), Opcode: binary.NativeEndian.Uint32(b[4:]),
		Unique: binary.NativeEndian.Uint64(b[8:]), Node: binary.NativeEndian.Uint64(b[16:]),
		Thread: binary.NativeEndian.Uint32(b[32:]),
	}
	return h, int(h.length) == len(b)
}

// IsBackground reports whether the kernel may send this type of request asynchronously, after its
// thread has moved on.
func (h Header) IsBackground() bool {
	return h.Opcode == OpRead || h.Opcode == OpWrite || h.Opcode == OpRelease || h.Opcode == OpReleasedir
}

// replySize returns an upper bound on the size of a request's reply.
func (h Header) replySize(request []byte) int {
	at := 0
	switch h.Opcode {
	case OpRead, OpReaddir, OpReaddirplus:
		at = InHeaderSize + 16
	case OpGetxattr, OpListxattr:
		at = InHeaderSize
	case OpIoctl:
		at = InHeaderSize + 28
	}
	if at == 0 || len(request) < at+4 {
		return smallReply
	}
	return smallReply + int(min(binary.NativeEndian.Uint32(request[at:]), MaxIO))
}
