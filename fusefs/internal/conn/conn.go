package conn

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/sched"
)

// A Handler serves the requests of a connection. The methods of fuse.RawFileSystem run on the goroutine
// that has read the request, so they must call Conn.Detach before they wait for anything but the local
// disk. They may return StatusPostponed, and StatusLater after Conn.ReplyLater. The other methods must not
// block. SYNCFS arrives as a call of FsyncDir with the handle WholeFilesystem.
type Handler interface {
	fuse.RawFileSystem

	// OnInit is called with what INIT has negotiated, before any other request.
	OnInit(in *fuse.InitIn, out *fuse.InitOut)
	// OnRequest is called before each request is served.
	OnRequest(h Header)
	// OnPieceReceived is called as soon as a WRITE has been read for which MayBePiece holds;
	// see ReadBarrier.
	OnPieceReceived(fh, offset uint64)
	// Publish sends the operations that pending replies wait for.
	Publish()
	// HasOutage reports whether requests may be waiting for a group that is down.
	HasOutage() bool
}

// Config configures a Conn.
type Config struct {
	// Options are the settings that go-fuse negotiates in INIT.
	Options *fuse.MountOptions
	// StoreErr, if set, makes every request fail with EIO once it returns an error. It must not block.
	StoreErr func() error
	// Logger receives warnings.
	Logger *slog.Logger
}

// Handshake is the raw INIT request and its reply.
type Handshake struct{ Request, Reply []byte }

// Offer returns the request, in which the kernel has said what it can do.
func (h Handshake) Offer() (in fuse.InitIn) {
	copy(BytesOf(&in), h.Request)
	return in
}

// New returns a Conn that owns the descriptor fd, unless it fails. Call Start or Restore next.
func New(fd int, cfg Config) (*Conn, error) {
	mountpoint.PinNamespace() // the descriptor may come from another process
	unreadable, err := unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "reserve a page")
	}
	c := &Conn{
		fd: fd, cfg: cfg, unreadable: unreadable, detachedReqs: map[uint64]bool{},
		async: asyncReplies{pending: map[uint64]*asyncReply{}}, ready: make(chan struct{}),
		done: make(chan struct{}), offer: make(chan *readerSlot, maxIdle), wakeMonitor: make(chan struct{}, 1),
	}
	c.background.serving = map[uint64]backgroundRequest{}
	c.background.markers = map[uint64]chan struct{}{}
	c.users.Store(1)
	c.large.New = func() any {
		b := make([]byte, MaxIO+headRoom)
		return &b
	}
	c.small.New = func() any {
		b := make([]byte, maxInlineReply)
		return &b
	}
	return c, nil
}

// Initialize answers the INIT of a new connection as a Conn with these options would, and makes the
// descriptor non-blocking, like one that was handed over.
func Initialize(fd int, options *fuse.MountOptions) (Handshake, error) {
	var n int
	reply := make([]byte, smallReply)
	request, errno := readInit(fd)
	if errno == 0 {
		n, _ = fuse.NewProtocolServer(fuse.NewDefaultRawFileSystem(), options).HandleRequest(
			[][]byte{request}, [][]byte{reply})
		errno = writeDevice(fd, reply[:n])
	}
	if errno != 0 {
		return Handshake{}, errs.Wrap(errs.IO, errno, "initialize the FUSE connection")
	}
	return Handshake{request, reply[:n]}, os.NewSyscallError("fcntl", unix.SetNonblock(fd, true))
}

// readInit reads the first request of a connection.
func readInit(fd int) ([]byte, unix.Errno) {
	buf := make([]byte, MaxIO+headRoom)
	n, errno := readDevice(fd, buf)
	for errno == unix.EINTR {
		n, errno = readDevice(fd, buf)
	}
	if errno != 0 {
		return nil, errno
	}
	return slices.Clone(buf[:n]), 0
}

// Identity returns the descriptor, which the Conn still owns, and the handshake. Call it after Ready.
func (c *Conn) Identity() (int, Handshake) { return c.fd, c.handshake }

// Start starts serving a new connection. There is a single reader until INIT, which must be answered
// first.
func (c *Conn) Start(h Handler) {
	c.attach(h)
	c.prepare()
	c.serving.Add(1)
	go c.serve(c.acquireSlotLocked())
}

func (c *Conn) attach(h Handler) {
	c.handler = h
	c.protocol = fuse.NewProtocolServer(h, c.cfg.Options)
}

// prepare creates the reader slots.
func (c *Conn) prepare() {
	c.releaseThreads = sched.Reserve(numReaders())
	for range numReaders() {
		c.slots = append(c.slots, &readerSlot{buf: c.large.Get().(*[]byte)})
	}
	c.vacant = slices.Clone(c.slots)
	go c.monitorStalls()
}

// onInit records the handshake, and tells the handler of it.
func (c *Conn) onInit(g Handshake) {
	c.handshake = g
	in := g.Offer()
	var out fuse.InitOut
	copy(BytesOf(&out), g.Reply[min(outHeaderSize, len(g.Reply)):])
	c.copiesPages.Store(in.Minor < WriteInPlaceMinor)
	c.handler.OnInit(&in, &out)
}

// Ready returns a channel that is closed after INIT, or if the connection ends first.
func (c *Conn) Ready() <-chan struct{} { return c.ready }

// Done returns a channel that is closed when the connection has ended or was handed over.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Err returns why the connection has ended, after Done. It is nil after an unmount or a handover.
func (c *Conn) Err() error { return c.err }

// Close closes the descriptor, as soon as no notification uses it. Call it once: after Drain, or if the
// Conn has never served.
func (c *Conn) Close() { c.release() }

// Disconnect ends a Conn that is serving, by closing its end of the connection. If nobody else has that open, the kernel
// fails all requests and leaves the mount in place. The descriptor keeps its number, which other threads may be using.
//
// A notification keeps the connection open, and may be waiting for the reply to a request. So Disconnect goes on serving
// until those in progress have ended. It fails with errs.Busy if ctx ends first.
func (c *Conn) Disconnect(ctx context.Context) error {
	if !c.acquire() {
		return nil
	}
	defer c.release()
	c.disconnecting.Store(true)
	for c.users.Load() > 2 { // this call, and the one until Close
		if !tasks.Sleep(ctx, time.Millisecond) {
			return errs.New(errs.Busy, "close the FUSE connection: the kernel is still busy with a notification")
		}
	}
	null, err := unix.Open(os.DevNull, unix.O_WRONLY|unix.O_CLOEXEC, 0) // readers get EBADF
	if err == nil {
		err = unix.Dup3(null, c.fd, unix.O_CLOEXEC)
		unix.Close(null)
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "close the FUSE connection")
	}
	wakeReaders()
	return nil
}

// acquire keeps the descriptor open until release. It returns false after Disconnect, or if that is closed
// already and its number may belong to another file. Notifications need this, because Drain does not wait for them.
func (c *Conn) acquire() bool {
	for n := c.users.Load(); n > 0; n = c.users.Load() {
		if !c.users.CompareAndSwap(n, n+1) {
			continue
		}
		if c.disconnecting.Load() {
			c.release()
			return false
		}
		return true
	}
	return false
}

func (c *Conn) release() {
	if c.users.Add(-1) == 0 {
		unix.Close(c.fd)
		_ = unix.Munmap(c.unreadable)
	}
}

// MayBePiece reports whether a WRITE may be one of several that the kernel sends at once for one
// call. That holds for the writes that bypass the page cache, and only those carry a lock owner.
func MayBePiece(in *fuse.WriteIn) bool { return in.WriteFlags&fuse.WRITE_LOCKOWNER != 0 }

// onReceived records a request that has just been read, and tells the handler if it may be a piece.
func (c *Conn) onReceived(request []byte) {
	h, ok := parseHeader(request)
	if ok && h.IsBackground() {
		c.background.begin(h, request)
	}
	if !ok || h.Opcode != OpWrite {
		return
	}
	var in fuse.WriteIn
	if n := copy(BytesOf(&in), request); n == len(BytesOf(&in)) && MayBePiece(&in) &&
		len(request)-n >= int(in.Size) {
		c.handler.OnPieceReceived(in.Fh, in.Offset)
	}
}

// BytesOf returns the memory of *v. T must be a FUSE protocol struct without pointers.
func BytesOf[T any](v *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(v)), unsafe.Sizeof(*v)) }
