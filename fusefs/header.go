package fusefs

import "encoding/binary"

// Sizes in the FUSE wire format, and of request and reply buffers, in bytes.
const (
	inHeaderSize  = 40
	outHeaderSize = 16
	writeInSize   = 40   // fuse_write_in, which precedes the data
	headRoom      = 4096 // buffer space beyond the data, for the header and fixed part
	smallReply    = 8192 // fits READLINK, all fixed-size replies, and most requests
)

// header is the part of fuse_in_header that decides how a request is served.
type header struct {
	length, opcode uint32
	unique, node   uint64
	thread         uint32 // the calling thread; 0 if it is not visible to the mount
}

func parseHeader(b []byte) (header, bool) {
	if len(b) < inHeaderSize {
		return header{}, false
	}
	h := header{
		length: binary.NativeEndian.Uint32(b), opcode: binary.NativeEndian.Uint32(b[4:]),
		unique: binary.NativeEndian.Uint64(b[8:]), node: binary.NativeEndian.Uint64(b[16:]),
		thread: binary.NativeEndian.Uint32(b[32:]),
	}
	return h, int(h.length) == len(b)
}

// isBackground reports whether the kernel may send this type of request asynchronously, after its
// thread has moved on.
func (h header) isBackground() bool {
	return h.opcode == opRead || h.opcode == opWrite || h.opcode == opRelease || h.opcode == opReleasedir
}

// replySize returns an upper bound on the size of a request's reply.
func (h header) replySize(request []byte) int {
	at := 0
	switch h.opcode {
	case opRead, opReaddir, opReaddirplus:
		at = inHeaderSize + 16
	case opGetxattr, opListxattr:
		at = inHeaderSize
	case opIoctl:
		at = inHeaderSize + 28
	}
	if at == 0 || len(request) < at+4 {
		return smallReply
	}
	return smallReply + int(min(binary.NativeEndian.Uint32(request[at:]), maxIO))
}
