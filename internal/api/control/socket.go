package control

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/systemd"

	"golang.org/x/sys/unix"
)

// acceptPause is the backoff after a failed accept.
const acceptPause = 20 * time.Millisecond

const hintOwner = "run as the user that started the node, or as root"

// A Listener is a Unix socket in a data directory, to which only its owner and root can connect.
type Listener struct {
	path   string
	socket *net.UnixListener
}

// Listen creates the socket with a name in a data directory, replacing a stale one. The caller must
// hold the lock of the directory.
func Listen(data, name string) (*Listener, error) {
	dir, err := openDir(data)
	if err != nil {
		return nil, err
	}
	defer unix.Close(dir)
	path := filepath.Join(data, name)
	short := socketPath(dir, name)
	if err := os.Remove(short); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, errs.Wrap(errs.IO, err, "remove the old socket %s", path)
	}
	socket, err := net.ListenUnix("unix", &net.UnixAddr{Name: short, Net: "unix"})
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "listen on the socket %s", path)
	}
	socket.SetUnlinkOnClose(false) // short is valid only while dir is open; Close removes the socket
	if err := os.Chmod(short, 0o600); err != nil {
		socket.Close()
		return nil, errs.Wrap(errs.IO, err, "restrict the socket %s", path)
	}
	return &Listener{path: path, socket: socket}, nil
}

// Accept waits for a connection from a permitted user. It returns false after Close.
func (l *Listener) Accept() (*net.UnixConn, bool) {
	for {
		conn, err := l.socket.AcceptUnix()
		switch {
		case errors.Is(err, net.ErrClosed):
			return nil, false
		case err != nil: // typically out of file descriptors
			time.Sleep(acceptPause)
		case allowed(conn):
			return conn, true
		default:
			conn.Close()
		}
	}
}

// Close removes the socket. Accepted connections stay open.
func (l *Listener) Close() error { return errors.Join(os.Remove(l.path), l.socket.Close()) }

// Dial connects to the socket with a name in a data directory. It fails with ErrNotRunning if no
// node listens there, errs.NotFound if the directory does not exist, and errs.AccessDenied.
func Dial(ctx context.Context, data, name string) (*net.UnixConn, error) {
	dir, err := openDir(data)
	if err != nil {
		if errs.KindOf(err) == errs.AccessDenied {
			return nil, hint.Add(err, hintOwner)
		}
		return nil, hint.Add(err, "name the data directory of a node with --data")
	}
	defer unix.Close(dir)
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "unix", socketPath(dir, name))
	switch {
	case errors.Is(err, unix.ECONNREFUSED), errors.Is(err, unix.ENOENT):
		if locked := CheckUnlocked(data); locked != nil {
			return nil, hint.Add(fmt.Errorf("%w: %v", notRunning{"node", data}, locked), "%s", hint.Of(locked))
		}
		if why := Halted(data); why != nil {
			return nil, halted{why}
		}
		if unix.Faccessat(dir, ClientStateName, unix.F_OK, 0) == nil {
			return nil, clientNotRunning(data)
		}
		return nil, hint.Add(notRunning{"node", data}, "%s", systemd.Local.Choose(data,
			"systemctl status dfs says why; to start it: systemctl start dfs",
			"start it with dfs up, dfs node or dfs dev start; to see those that are mounted: dfs status"))
	case errors.Is(err, unix.EACCES), errors.Is(err, unix.EPERM):
		return nil, hint.Add(errs.Wrap(errs.AccessDenied, err, "talk to the node of %s", data), hintOwner)
	case err != nil:
		return nil, errs.Wrap(errs.Unavailable, err, "talk to the node of %s", data)
	}
	return conn.(*net.UnixConn), nil
}

// allowed checks the peer's user ID, in case the file modes were loosened.
func allowed(conn *net.UnixConn) bool {
	raw, err := conn.SyscallConn()
	if err != nil {
		return false
	}
	ok := false
	err = raw.Control(func(fd uintptr) {
		peer, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		ok = err == nil && (peer.Uid == 0 || int(peer.Uid) == os.Geteuid())
	})
	return err == nil && ok
}

// openDir opens the data directory. The socket is named through it because the address of a unix
// socket has room for 107 bytes only, and data directories may have longer names.
func openDir(data string) (int, error) {
	fd, err := unix.Open(data, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		kind := errs.IO
		switch err {
		case unix.ENOENT:
			kind = errs.NotFound
		case unix.EACCES:
			kind = errs.AccessDenied
		}
		return -1, errs.Wrap(kind, err, "open data directory %s", data)
	}
	return fd, nil
}

func socketPath(dir int, name string) string {
	return filepath.Join("/proc/self/fd", strconv.Itoa(dir), name)
}
