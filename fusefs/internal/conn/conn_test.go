package conn

import (
	"context"
	"encoding/binary"
	"log/slog"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// eventually polls ok for up to a minute. It is for background work that signals no completion.
func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	deadline := time.After(time.Minute)
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-deadline:
			t.Fatalf("timed out waiting until %s", what)
		case <-tick.C:
		}
	}
}

// testHandler serves GETATTR and WRITE by calling functions.
type testHandler struct {
	fuse.RawFileSystem
	getattr   func(signal <-chan struct{}, h *fuse.InHeader) fuse.Status
	write     func(*fuse.WriteIn)
	published atomic.Int32
}

func (h *testHandler) GetAttr(signal <-chan struct{}, in *fuse.GetAttrIn, _ *fuse.AttrOut) fuse.Status {
	return h.getattr(signal, &in.InHeader)
}

func (h *testHandler) Write(_ <-chan struct{}, in *fuse.WriteIn, _ []byte) (uint32, fuse.Status) {
	h.write(in)
	return in.Size, fuse.OK
}

func (*testHandler) OnInit(*fuse.InitIn, *fuse.InitOut) {}
func (*testHandler) OnRequest(Header)                   {}
func (*testHandler) OnPieceReceived(_, _ uint64)        {}

func (h *testHandler) Publish()      { h.published.Add(1) }
func (*testHandler) HasOutage() bool { return false }

// testKernel is the other end of a Conn. A socket stands in for /dev/fuse.
type testKernel struct {
	*Conn
	t       *testing.T
	socket  int
	handler *testHandler
}

// killed is a thread that does not exist.
const killed = 1 << 30

// newTestKernel starts a Conn, which has one reader because it gets no INIT.
func newTestKernel(
	t *testing.T, getattr func(c *Conn, signal <-chan struct{}, h *fuse.InHeader) fuse.Status,
) *testKernel {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	c, err := New(pair[0], Config{Options: &fuse.MountOptions{}, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	k := &testKernel{
		Conn: c, t: t, socket: pair[1], handler: &testHandler{RawFileSystem: fuse.NewDefaultRawFileSystem()},
	}
	k.handler.getattr = func(signal <-chan struct{}, h *fuse.InHeader) fuse.Status { return getattr(c, signal, h) }
	c.AssumeSlowDisk(false)
	c.Start(k.handler)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		must(t, c.Quiesce(ctx))
		_, fd, err := c.HandOver()
		must(t, err)
		c.Drain()
		c.Close()
		_, _ = unix.Close(fd), unix.Close(k.socket)
	})
	return k
}

func encodeRequest(opcode uint32, unique uint64, thread uint32, argument uint64) []byte {
	const size = InHeaderSize + 16
	h := fuse.InHeader{Length: size, Opcode: opcode, Unique: unique, NodeId: 1, Caller: fuse.Caller{Pid: thread}}
	return append(binary.NativeEndian.AppendUint64(slices.Clone(BytesOf(&h)), argument), make([]byte, 8)...)
}

func (k *testKernel) send(opcode uint32, unique uint64, thread uint32, argument uint64) {
	_, err := unix.Write(k.socket, encodeRequest(opcode, unique, thread, argument))
	must(k.t, err)
}

// receive waits for the Conn's next reply or notification.
func (k *testKernel) receive() []byte {
	k.t.Helper()
	eventually(k.t, "there is a reply", func() bool { return isReadable(k.socket) })
	b := make([]byte, smallReply)
	n, err := unix.Read(k.socket, b)
	must(k.t, err)
	return b[:n]
}

// isAboutInterrupt reports whether a message is the reply to an INTERRUPT.
func isAboutInterrupt(message []byte) bool {
	return binary.NativeEndian.Uint64(message[8:])&interruptBit != 0
}

// want waits for the next reply and checks it. It skips the replies to INTERRUPTs.
func (k *testKernel) want(unique uint64, status fuse.Status) {
	k.t.Helper()
	b := k.receive()
	for isAboutInterrupt(b) {
		b = k.receive()
	}
	if id := binary.NativeEndian.Uint64(b[8:]); id != unique || statusOf(b) != status {
		k.t.Fatalf("request %d got %v; want %v for request %d", id, statusOf(b), status, unique)
	}
}

// U6: a handler keeps its reader until it is about to wait.
func TestDetachHandsOffTheReader(t *testing.T) {
	free := make(chan struct{})
	k := newTestKernel(t, func(c *Conn, signal <-chan struct{}, h *fuse.InHeader) fuse.Status {
		if h.Unique == 4 {
			c.Detach(h.Unique)
			if st := c.Stats(); st.Readers != 1 || st.Waiting != 1 || c.ReplyLater(h, signal) {
				t.Errorf("after Detach: %+v, or the request could still be answered later", st)
			}
			<-free
		}
		return fuse.OK
	})
	k.send(OpGetattr, 4, 0, 0)
	k.send(OpGetattr, 6, 0, 0)
	k.want(6, fuse.OK)
	close(free)
	k.want(4, fuse.OK)
}

// U6: a reader that blocks without saying so loses its slot too.
func TestStalledReaderIsReplaced(t *testing.T) {
	free := make(chan struct{})
	k := newTestKernel(t, func(_ *Conn, _ <-chan struct{}, h *fuse.InHeader) fuse.Status {
		if h.Unique == 4 {
			<-free
		}
		return fuse.OK
	})
	k.send(OpGetattr, 4, 0, 0)
	k.send(OpGetattr, 6, 0, 0)
	k.want(6, fuse.OK)
	close(free)
	k.want(4, fuse.OK)
}

// The time that a request takes without waiting for other nodes tells whether the disk is slow.
func TestOnlyTheDiskCountsAsSlow(t *testing.T) {
	k := newTestKernel(t, func(c *Conn, _ <-chan struct{}, h *fuse.InHeader) fuse.Status {
		if h.Unique == 4 {
			c.Detach(h.Unique)
		}
		time.Sleep(2 * maxExcess)
		return fuse.OK
	})
	k.send(OpGetattr, 4, 0, 0)
	k.want(4, fuse.OK)
	eventually(t, "the request is over", func() bool { return k.Stats().Waiting == 0 })
	if k.slow.excess.Load() != 0 {
		t.Error("a wait for other nodes counts as a slow disk")
	}
	k.send(OpGetattr, 6, 0, 0)
	k.want(6, fuse.OK)
	eventually(t, "the disk counts as slow", func() bool { return k.slow.excess.Load() > int64(slowThreshold) })
}

func replyLater(c *Conn, signal <-chan struct{}, h *fuse.InHeader) fuse.Status {
	if c.ReplyLater(h, signal) {
		return StatusLater
	}
	return fuse.EIO
}

// U6: a request that is answered later occupies no reader, has its operation published, and gets one reply.
func TestReplyLater(t *testing.T) {
	k := newTestKernel(t, replyLater)
	k.send(OpGetattr, 4, 0, 0)
	k.send(OpGetattr, 6, 0, 0)
	eventually(t, "both are published", func() bool {
		return k.async.count.Load() == 2 && k.handler.published.Load() > 0
	})
	if !k.Reply(6, fuse.OK) || !k.Reply(4, fuse.ENOENT) || k.Reply(4, fuse.OK) {
		t.Error("want exactly the first reply to each request to be sent")
	}
	k.want(6, fuse.OK)
	k.want(4, fuse.ENOENT)
}

// A killed caller does not wait for a later reply, whenever the INTERRUPT arrives.
func TestInterruptOfLaterReply(t *testing.T) {
	for _, when := range []string{"before ReplyLater", "after the reader has looked for it", "afterwards"} {
		t.Run(when, func(t *testing.T) {
			interrupt := encodeRequest(OpInterrupt, 5, 0, 4)
			deliver := func(c *Conn) {
				c.handle(Header{Opcode: OpInterrupt, Unique: 5}, interrupt, make([]byte, smallReply))
			}
			k := newTestKernel(t, func(c *Conn, signal <-chan struct{}, h *fuse.InHeader) fuse.Status {
				if when == "before ReplyLater" {
					deliver(c)
				}
				status := replyLater(c, signal, h)
				if when == "after the reader has looked for it" {
					deliver(c)
				}
				return status
			})
			k.send(OpGetattr, 4, killed, 0)
			if when == "afterwards" {
				k.send(OpInterrupt, 5, 0, 4)
			}
			k.want(4, fuse.EINTR)
			if k.Reply(4, fuse.OK) {
				t.Error("U6: a second reply was sent")
			}
		})
	}
}

// U19: a request that arrives during a pause is served afterwards.
func TestPostponedRequestIsReplayed(t *testing.T) {
	var paused atomic.Bool
	pausing := make(chan struct{})
	k := newTestKernel(t, func(c *Conn, _ <-chan struct{}, h *fuse.InHeader) fuse.Status {
		if paused.Swap(true) {
			return fuse.OK
		}
		c.Detach(h.Unique)
		close(pausing)
		for !c.quiescing.postponing.Load() {
			runtime.Gosched()
		}
		return StatusPostponed
	})
	k.send(OpGetattr, 4, 0, 0)
	<-pausing
	must(t, k.Quiesce(t.Context()))
	if isReadable(k.socket) {
		t.Error("a postponed request was answered")
	}
	must(t, k.Resume())
	k.want(4, fuse.OK)
}

// U19: a pause leaves no notification waiting for the page of a postponed WRITE, and begins no further one.
func TestQuiesceEndsNotifications(t *testing.T) {
	k := newTestKernel(t, nil)
	unlocked := make(chan struct{})
	k.handler.write = func(*fuse.WriteIn) { close(unlocked) }
	var in fuse.WriteIn
	in.InHeader = fuse.InHeader{Length: uint32(len(BytesOf(&in))), Opcode: OpWrite, Unique: 2, NodeId: 1}
	k.quiescing.postponing.Store(true)
	_, err := unix.Write(k.socket, BytesOf(&in))
	must(t, err)
	eventually(t, "the WRITE is postponed", func() bool { return k.isPostponed(in.Unique) })
	blocked := make(chan struct{})
	go k.lockingPages(func() error {
		close(blocked)
		<-unlocked
		return nil
	})
	<-blocked
	must(t, k.Quiesce(t.Context()))
	k.want(in.Unique, fuse.OK)

	sent := make(chan error)
	go func() { sent <- k.InvalidatePages(1, 0, 0) }()
	time.Sleep(quiesceAttempt)
	for isReadable(k.socket) { // the replay's request for an INTERRUPT may follow the reply
		if message := k.receive(); !isAboutInterrupt(message) {
			t.Errorf("a quiescent Conn has sent the notification %x", message)
		}
	}
	must(t, k.Resume())
	must(t, <-sent)
}

// A thread may have moved on while the kernel sends these requests, so they confirm no earlier reply (U15).
func TestBackgroundRequests(t *testing.T) {
	for opcode, want := range map[uint32]bool{
		OpRead: true, OpWrite: true, OpRelease: true, OpReleasedir: true, OpLookup: false,
	} {
		if got := (Header{Opcode: opcode}).IsBackground(); got != want {
			t.Errorf("opcode %d: IsBackground = %v", opcode, got)
		}
	}
}

// U6: a reader that exits only after reading has resumed is replaced.
func TestResumeBeforeReaderExits(t *testing.T) {
	c := newTestKernel(t, nil).Conn
	late := &readerSlot{buf: c.large.Get().(*[]byte)}
	c.mu.Lock()
	c.reading++
	c.mu.Unlock()
	c.vacate(late)
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.vacant) > 0 {
		t.Errorf("%d slots have no reader", len(c.vacant))
	}
}

// Background work can outlast the connection. Its notifications must not reach the next file that gets the
// number of the descriptor.
func TestNotificationAfterClose(t *testing.T) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	fd, err := unix.FcntlInt(uintptr(pair[0]), unix.F_DUPFD_CLOEXEC, 500)
	must(t, err)
	c, err := New(fd, Config{})
	must(t, err)
	c.Close()
	reused, err := unix.FcntlInt(uintptr(pair[0]), unix.F_DUPFD_CLOEXEC, fd)
	must(t, err)
	defer unix.Close(reused)
	if reused != fd {
		t.Fatal("Close has left the descriptor open")
	}
	must(t, c.InvalidatePages(1, 0, 0))
	c.InvalidateAttr(1)
	c.InvalidateEntry(1, "name", false)
	c.Prune([]uint64{1})
	if err := c.ExtendSize(1, 1); err != unix.ENODEV || isReadable(pair[1]) {
		t.Errorf("a notification was written to another file, or ExtendSize returned %v", err)
	}
}
