package tcp

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
)

// Listen returns a TCP listener for Config.Listener. For a loopback address it also listens on a
// Unix socket, which the default Config.Dial tries first. That makes messages between nodes on one
// machine a third cheaper.
func Listen(address string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	return withLocal(l), nil
}

// DupListener duplicates the TCP socket of a listener returned by Listen. While the duplicate is
// open, the kernel queues incoming connections instead of refusing them, even if no process is
// accepting.
func DupListener(l net.Listener) (*os.File, error) {
	if both, ok := l.(*dualListener); ok {
		l = both.Listener
	}
	return l.(*net.TCPListener).File()
}

// ListenFile is like Listen but uses a socket returned by DupListener. The caller must close file.
func ListenFile(file *os.File) (net.Listener, error) {
	l, err := net.FileListener(file)
	if err != nil {
		return nil, err
	}
	return withLocal(l), nil
}

func withLocal(l net.Listener) net.Listener {
	name, ok := localName(l.Addr().String())
	if !ok {
		return l
	}
	local, err := net.Listen("unix", name)
	if err != nil {
		return l // the socket name is in use; fall back to TCP only
	}
	both := &dualListener{Listener: l, local: local, accepted: make(chan acceptResult), closed: make(chan struct{})}
	go both.accept(l)
	go both.accept(local)
	return both
}

// localName returns the Unix socket name for a TCP address; ok is false unless it is a loopback
// address. The name is abstract (unix(7)), so it leaves no file behind and, like the address, is
// scoped to a network namespace.
func localName(address string) (name string, ok bool) {
	a, err := netip.ParseAddrPort(address)
	return "@dfs " + a.String(), err == nil && a.Addr().IsLoopback()
}

// dualListener accepts connections from both a TCP and a Unix listener.
type dualListener struct {
	net.Listener // the TCP listener
	local        net.Listener
	accepted     chan acceptResult

	once   sync.Once
	closed chan struct{}
}

type acceptResult struct {
	nc  net.Conn
	err error
}

func (l *dualListener) accept(from net.Listener) {
	for {
		nc, err := from.Accept()
		select {
		case l.accepted <- acceptResult{nc, err}:
		case <-l.closed:
			if err == nil {
				_ = nc.Close()
			}
			return
		}
	}
}

func (l *dualListener) Accept() (net.Conn, error) {
	select {
	case a := <-l.accepted:
		return a.nc, a.err
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *dualListener) Close() (err error) {
	l.once.Do(func() {
		close(l.closed)
		err = errors.Join(l.Listener.Close(), l.local.Close())
	})
	return err
}

// Dial connects to a node, preferring its Unix socket if it runs on this machine.
func Dial(ctx context.Context, address string) (net.Conn, error) {
	var d net.Dialer
	if name, ok := localName(address); ok {
		if nc, err := d.DialContext(ctx, "unix", name); err == nil {
			if err = checkSocketOwner(nc); err == nil {
				return nc, nil
			}
			_ = nc.Close()
		}
	}
	return d.DialContext(ctx, "tcp", address)
}

// checkSocketOwner verifies that a Unix socket's listener runs as this user or root, because any
// user can bind an abstract name.
func checkSocketOwner(nc net.Conn) error {
	var owner *unix.Ucred
	err := error(nil)
	cerr := rawConn(nc).Control(func(fd uintptr) {
		owner, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if cerr != nil || err != nil {
		return errors.Join(cerr, err)
	}
	if owner.Uid != 0 && int(owner.Uid) != os.Geteuid() {
		return errs.New(errs.AccessDenied, "socket belongs to user %d", owner.Uid)
	}
	return nil
}
