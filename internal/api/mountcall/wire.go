package mountcall

import (
	"encoding/binary"

	"github.com/fxamacker/cbor/v2"
	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// Limits of the transport, in bytes.
const (
	PageSize   = 16376   // the argument of each ioctl, whose size field has 14 bits
	MaxRequest = 1 << 20 // an encoded request

	pageHeader = 8 // the offset of the page and the length of the request, as little-endian uint32s
)

// The ioctl commands.
const (
	// IoctlSend passes a page of the request.
	IoctlSend = 1<<30 | PageSize<<16 | 0xdf<<8 | 1
	// IoctlReceive fetches the next bytes of the replies. Its result is their number, which is 0 if
	// the handler has sent nothing for a while.
	IoctlReceive = 2<<30 | PageSize<<16 | 0xdf<<8 | 2
)

// The errors of the ioctls that a client can recover from.
const (
	ErrDropped = unix.ECONNRESET // the mount has canceled or forgotten the call
	ErrTooMany = unix.EBUSY      // too many calls are in progress; this one has not started
)

var (
	encoding, _ = cbor.EncOptions{Time: cbor.TimeRFC3339Nano}.EncMode()
	decoding, _ = cbor.DecOptions{UTF8: cbor.UTF8DecodeInvalid, MaxArrayElements: 1 << 26}.DecMode()
)

// Request is a call as the mount receives it.
type Request struct {
	Name string
	Body cbor.RawMessage
}

// Decode stores the body in the request type of the call. It fails with errs.Invalid.
func (r Request) Decode(into any) error {
	if err := decoding.Unmarshal(r.Body, into); err != nil {
		return errs.Wrap(errs.Invalid, err, "decode the request of %q", r.Name)
	}
	return nil
}

// Assembler collects the pages of a request. The zero value is ready to use.
type Assembler struct{ data []byte }

// Add appends the argument of an IoctlSend, and returns the request if that was its last page. It
// fails with ErrDropped if earlier pages are missing, and with EINVAL if the input is malformed.
func (a *Assembler) Add(page []byte) (*Request, unix.Errno) {
	if len(page) != PageSize {
		return nil, unix.EINVAL
	}
	offset, total := binary.LittleEndian.Uint32(page), binary.LittleEndian.Uint32(page[4:])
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
	var r Request
	if decoding.Unmarshal(a.data, &r) != nil {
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

// frame is one reply, or the error that ends a call.
type frame[Reply any] struct {
	Reply Reply     `cbor:",omitempty"`
	Last  bool      `cbor:",omitempty"`
	Kind  errs.Kind `cbor:",omitempty"`
	Text  string    `cbor:",omitempty"`
	Hint  string    `cbor:",omitempty"`
}

func (f *frame[Reply]) err() error {
	switch {
	case f.Kind == errs.OK:
		return nil
	case f.Hint == "":
		return errs.New(f.Kind, "%s", f.Text)
	}
	return hint.Add(errs.New(f.Kind, "%s", f.Text), "%s", f.Hint)
}

// EncodeReply returns the bytes of a reply. last marks the reply that ends the call.
func EncodeReply(reply any, last bool) ([]byte, error) {
	return encoding.Marshal(frame[any]{Reply: reply, Last: last})
}

// EncodeError returns the bytes that end a call with an error, which must not be nil.
func EncodeError(err error) []byte {
	// Numbers and strings always encode.
	data, _ := encoding.Marshal(frame[any]{Last: true, Kind: errs.KindOf(err), Text: err.Error(), Hint: hint.Of(err)})
	return data
}
