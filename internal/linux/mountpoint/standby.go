package mountpoint

import (
	"os"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
)

// The connection of a stale mount may still be open in another process, which stands by for the next server; see
// package watchdog. The two processes meet at a Unix socket that is named after the mount's device number.
//
// The socket is abstract, because a socket in the data directory would keep the operator from unmounting the disk of
// a dead node. Any user can bind or dial an abstract address, so each side checks the user of the other side.

// standbyTimeout bounds each wait on such a socket.
const standbyTimeout = 10 * time.Second

func (m Mount) standbyAddress() unix.Sockaddr {
	return &unix.SockaddrUnix{Name: "@" + Type + "/" + m.Device}
}

// ListenStandby returns a non-blocking socket for AcceptStandby. It fails if another process stands by for m.
func (m Mount) ListenStandby() (listener int, err error) {
	listener, err = unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err == nil {
		err = unix.Bind(listener, m.standbyAddress())
	}
	if err == nil {
		err = unix.Listen(listener, unix.SOMAXCONN)
	}
	if err != nil {
		unix.Close(listener)
		return -1, errs.Wrap(errs.IO, err, "stand by for %s", m.Path)
	}
	return listener, nil
}

// AcceptStandby returns the other end of a socket from DialStandby. ok is false if no process has dialed, or if the
// process belongs to another user.
func AcceptStandby(listener int) (socket int, ok bool) {
	socket, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC)
	if err != nil {
		return -1, false
	}
	if limitWaits(socket) != nil || !hasOwnUser(socket) {
		unix.Close(socket)
		return -1, false
	}
	return socket, true
}

// DialStandby returns a SOCK_SEQPACKET socket to the process that stands by for m. ok is false if there is no such
// process, or if the process belongs to another user.
func (m Mount) DialStandby() (socket int, ok bool) {
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, false
	}
	if limitWaits(socket) != nil || unix.Connect(socket, m.standbyAddress()) != nil || !hasOwnUser(socket) {
		unix.Close(socket)
		return -1, false
	}
	return socket, true
}

func (m Mount) hasStandby() bool {
	socket, ok := m.DialStandby()
	if ok {
		unix.Close(socket)
	}
	return ok
}

func limitWaits(socket int) error {
	limit := unix.NsecToTimeval(int64(standbyTimeout))
	if err := unix.SetsockoptTimeval(socket, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &limit); err != nil {
		return err
	}
	return unix.SetsockoptTimeval(socket, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &limit)
}

func hasOwnUser(socket int) bool {
	peer, err := unix.GetsockoptUcred(socket, unix.SOL_SOCKET, unix.SO_PEERCRED)
	return err == nil && int(peer.Uid) == os.Geteuid()
}

// Prune makes the kernel evict all names and inodes of m that no process uses, by a remount that changes nothing.
// The kernel also syncs the filesystem, so some process must be answering requests. Prune requires root.
func (m Mount) Prune() error {
	root, err := m.OpenRoot()
	if err != nil {
		return err
	}
	defer unix.Close(root)
	fs, err := unix.Fspick(root, "", unix.FSPICK_EMPTY_PATH|unix.FSPICK_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("fspick", err)
	}
	defer unix.Close(fs)
	return os.NewSyscallError("fsconfig", unix.FsconfigReconfigure(fs))
}
