package mountcall

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"dfs/internal/rpc"
)

// Limits of the transport, in bytes.
const (
	PageSize   = 16376   // the argument of each ioctl, whose size field has 14 bits
	MaxRequest = 1 << 20 // an encoded request
	maxReply   = 1 << 30 // one of the replies; handlers send a long result in parts

	pageHeader = 8 // the offset of the page and the length of the request, as little-endian uint32s
)

// The ioctl commands.
const (
	// IoctlSend passes a page of the request.
	IoctlSend = 1<<30 | PageSize<<16 | 0xdf<<8 | 1
	// IoctlReceive fetches the next bytes of the replies, each an rpc.Frame. Its result is their
	// number, which is 0 if the handler has sent nothing for a while.
	IoctlReceive = 2<<30 | PageSize<<16 | 0xdf<<8 | 2
	// IoctlChallenge may precede the request. It fetches the start of the names of the call's probes. Its
	// result is the length of that, or 0 if the mount needs no proof.
	IoctlChallenge = 2<<30 | PageSize<<16 | 0xdf<<8 | 3
)

// The errors of the ioctls that a client can recover from.
const (
	ErrDropped = unix.ECONNRESET // the mount has canceled or forgotten the call
	ErrTooMany = unix.EBUSY      // too many calls are in progress; this one has not started
)

// Assembler collects the pages of a request. The zero value is ready to use.
type Assembler struct{ data []byte }

// Add appends the argument of an IoctlSend, and returns the request if that was its last page. It
// fails with ErrDropped if earlier pages are missing, and with EINVAL if the input is malformed.
func (a *Assembler) Add(page []byte) (*rpc.Request, unix.Errno) {
	if len(page) != PageSize {
		return nil, unix.EINVAL
	}
	offset := binary.LittleEndian.Uint32(page)
	total := binary.LittleEndian.Uint32(page[4:])
	if total > MaxRequest || offset >= total {
		return nil, unix.EINVAL
	}
	if int(offset) != len(a.data) {
		return nil, ErrDropped
	}
	a.data = append(a.data, page[pageHeader:][:min(total-offset, PageSize-pageHeader)]...)
	if len(a.data) < int(total) {
		return nil, 0
	}
	r, err := rpc.ParseRequest(a.data)
	if err != nil {
		return nil, unix.EINVAL
	}
	a.data = nil
	return &r, 0
}

// fillPage writes the page of a request that starts at offset, and returns the next offset.
func fillPage(page, request []byte, offset int) int {
	binary.LittleEndian.PutUint32(page, uint32(offset))
	binary.LittleEndian.PutUint32(page[4:], uint32(len(request)))
	return offset + copy(page[pageHeader:], request[offset:])
}
