package conn

import (
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/linux/mountpoint"
)

// A WaitingRoom reads the connection of a mount that was handed over while no Conn does, which can last long
// if the node has to catch up. It keeps the requests for the next Conn, and ends the wait of some callers in the
// same way as an outage of a group does. The kernel cannot: once a request has been read, even a killed
// caller waits for the reply.
type WaitingRoom struct {
	fd       int // non-blocking
	opened   time.Time
	soft     time.Duration
	requests []waitingRequest // owned by run

	stop     chan struct{}
	stopOnce sync.Once
	done     chan struct{}
	gone     chan struct{} // closed when the connection has ended
}

type waitingRequest struct {
	Header
	raw         []byte
	interrupted func() bool // see state.InterruptCheck; nil until the kernel sends an INTERRUPT
}

// NewWaitingRoom looks after the requests of a connection that was handed over, until Leave. A caller that
// is killed or interrupted (U34) stops waiting. After soft, unless that is 0, all calls fail with EIO.
func NewWaitingRoom(fd int, requests [][]byte, soft time.Duration) *WaitingRoom {
	mountpoint.PinNamespace()
	w := &WaitingRoom{
		fd: fd, opened: time.Now(), soft: soft,
		stop: make(chan struct{}), done: make(chan struct{}), gone: make(chan struct{}),
	}
	for _, request := range requests {
		w.admit(request)
		old, _ := parseHeader(request)
		w.reply(old.Unique|interruptBit, unix.EAGAIN) // as in Conn.replay
	}
	go w.run()
	return w
}

// Gone returns a channel that is closed if the connection ends, for example by an unmount.
func (w *WaitingRoom) Gone() <-chan struct{} { return w.gone }

// Leave stops reading, and returns the requests that still wait.
func (w *WaitingRoom) Leave() (requests [][]byte) {
	w.stopOnce.Do(func() { close(w.stop) })
	<-w.done
	for _, r := range w.requests {
		requests = append(requests, r.raw)
	}
	return requests
}

func (w *WaitingRoom) run() {
	defer close(w.done)
	buf := make([]byte, MaxIO+headRoom)
	tick := time.NewTicker(state.KillPollInterval)
	defer tick.Stop()
	for {
		for { // each caller has one request at a time, so this ends
			n, errno := readDevice(w.fd, buf)
			if errno == unix.ENODEV || errno == unix.ECONNABORTED {
				close(w.gone)
				return
			} else if errno != 0 {
				break
			}
			w.admit(slices.Clone(buf[:n]))
		}
		w.requests = slices.DeleteFunc(w.requests, func(r waitingRequest) bool {
			errno := w.verdict(r)
			if errno != 0 {
				w.reply(r.Unique, errno)
			}
			return errno != 0
		})
		select {
		case <-w.stop:
			return
		case <-tick.C:
		}
	}
}

func (w *WaitingRoom) admit(request []byte) {
	switch h, ok := parseHeader(request); {
	case !ok:
	case h.Opcode == OpDestroy: // umount(2) waits for the reply, and then ends the connection
		w.reply(h.Unique, 0)
	case h.Opcode != OpInterrupt:
		w.requests = append(w.requests, waitingRequest{Header: h, raw: request})
	case len(request) >= InHeaderSize+8:
		target := binary.NativeEndian.Uint64(request[InHeaderSize:])
		if i := slices.IndexFunc(w.requests, func(r waitingRequest) bool { return r.Unique == target }); i >= 0 {
			always := func() bool { return true }
			w.requests[i].interrupted = state.InterruptCheck(proc.Threads{}, w.requests[i].Thread, always)
		}
	}
}

// managerPatience exceeds the usual pause of a live upgrade.
const managerPatience = 2 * time.Second

// managesMounts reports whether a thread belongs to a program that looks at a mount point before it mounts or
// unmounts it. That must work while the cluster is down, and those programs ignore the error.
func managesMounts(thread uint32) bool {
	return slices.Contains([]string{"mount", "umount", "findmnt", "systemd"}, proc.Name(thread))
}

// verdict returns the error with which a request fails now, or 0 if it keeps waiting.
func (w *WaitingRoom) verdict(r waitingRequest) unix.Errno {
	switch r.Opcode {
	case OpForget, OpBatchForget, OpRelease, OpReleasedir: // the next Conn must learn of these
		return 0
	case OpSyncfs:
		if time.Since(w.opened) >= vfs.SyncTimeout {
			return unix.EIO
		}
	case OpGetattr, OpStatx, OpStatfs:
		if r.Node == fuse.FUSE_ROOT_ID && time.Since(w.opened) >= managerPatience && managesMounts(r.Thread) {
			return unix.ENOTCONN
		}
	}
	switch signaled := r.interrupted != nil; {
	case (signaled || r.Opcode == OpFlush) && (proc.Threads{}).Killed(r.Thread), // a process also flushes as it exits
		signaled && IsInterruptible(r.Opcode) && r.interrupted():
		return unix.EINTR
	case w.soft > 0 && time.Since(w.opened) >= w.soft:
		return unix.EIO
	}
	return 0
}

func (w *WaitingRoom) reply(unique uint64, errno unix.Errno) {
	var reply [outHeaderSize]byte
	binary.NativeEndian.PutUint32(reply[0:], outHeaderSize)
	binary.NativeEndian.PutUint32(reply[4:], uint32(-int32(errno)))
	binary.NativeEndian.PutUint64(reply[8:], unique)
	_ = writeDevice(w.fd, reply[:]) // the request or the connection may be gone
}
