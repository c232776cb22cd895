package fusefs

import (
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/vfs"
)

// A waitingRoom reads the connection of a suspended mount while no Server does, which lasts as long as the
// rebuild of an index. It keeps the requests for the next Server, and ends the wait of some callers in the
// same way as an outage of a group does. The kernel cannot: once a request has been read, even a killed
// caller waits for the reply.
type waitingRoom struct {
	fd       int // non-blocking
	opened   time.Time
	soft     time.Duration
	requests []waitingRequest // owned by run

	stop     chan struct{}
	stopOnce sync.Once
	done     chan struct{}
}

type waitingRequest struct {
	header
	raw         []byte
	interrupted func() bool // see vfs.InterruptCheck; nil until the kernel sends an INTERRUPT
}

// Hold looks after the applications of a suspended mount until TakeOver or Close. A caller that is
// killed or interrupted (U34) stops waiting. After soft, unless that is 0, all calls fail with EIO.
func (h *Handover) Hold(soft time.Duration) error {
	c, err := decodeUpgradeState(h.State)
	if err != nil {
		return err
	}
	w := &waitingRoom{
		fd: h.Connection, opened: time.Now(), soft: soft, stop: make(chan struct{}), done: make(chan struct{}),
	}
	for _, request := range c.requests {
		w.admit(request)
		old, _ := parseHeader(request)
		w.reply(old.unique|interruptBit, unix.EAGAIN) // as in loop.replay
	}
	h.waiting = w
	go w.run()
	return nil
}

// Close closes the descriptor of a Handover that was not passed to TakeOver.
func (h *Handover) Close() {
	if h.waiting != nil {
		h.waiting.leave()
	}
	unix.Close(h.Connection)
}

// leave stops reading, and returns the requests that still wait.
func (w *waitingRoom) leave() (requests [][]byte) {
	w.stopOnce.Do(func() { close(w.stop) })
	<-w.done
	for _, r := range w.requests {
		requests = append(requests, r.raw)
	}
	return requests
}

func (w *waitingRoom) run() {
	defer close(w.done)
	buf := make([]byte, maxIO+headRoom)
	tick := time.NewTicker(vfs.KillPollInterval)
	defer tick.Stop()
	for {
		for { // each caller has one request at a time, so this ends
			n, errno := readDevice(w.fd, buf)
			if errno != 0 {
				break
			}
			w.admit(slices.Clone(buf[:n]))
		}
		w.requests = slices.DeleteFunc(w.requests, func(r waitingRequest) bool {
			errno := w.verdict(r)
			if errno != 0 {
				w.reply(r.unique, errno)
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

func (w *waitingRoom) admit(request []byte) {
	switch h, ok := parseHeader(request); {
	case !ok:
	case h.opcode != opInterrupt:
		w.requests = append(w.requests, waitingRequest{header: h, raw: request})
	case len(request) >= inHeaderSize+8:
		target := binary.NativeEndian.Uint64(request[inHeaderSize:])
		if i := slices.IndexFunc(w.requests, func(r waitingRequest) bool { return r.unique == target }); i >= 0 {
			w.requests[i].interrupted = vfs.InterruptCheck(proc.Threads{}, w.requests[i].thread, func() bool { return true })
		}
	}
}

// verdict returns the error with which a request fails now, or 0 if it keeps waiting.
func (w *waitingRoom) verdict(r waitingRequest) unix.Errno {
	switch r.opcode {
	case opForget, opBatchForget, opRelease, opReleasedir, opDestroy: // the next Server must learn of these
		return 0
	}
	switch signaled := r.interrupted != nil; {
	case (signaled || r.opcode == opFlush) && (proc.Threads{}).Killed(r.thread), // a process also flushes as it exits
		signaled && isInterruptible(r.opcode) && r.interrupted():
		return unix.EINTR
	case w.soft > 0 && time.Since(w.opened) >= w.soft:
		return unix.EIO
	}
	return 0
}

func (w *waitingRoom) reply(unique uint64, errno unix.Errno) {
	var reply [outHeaderSize]byte
	binary.NativeEndian.PutUint32(reply[0:], outHeaderSize)
	binary.NativeEndian.PutUint32(reply[4:], uint32(-int32(errno)))
	binary.NativeEndian.PutUint64(reply[8:], unique)
	_ = writeDevice(w.fd, reply[:]) // the request or the connection may be gone
}
