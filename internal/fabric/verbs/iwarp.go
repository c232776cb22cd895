//go:build linux && cgo && verbs

package verbs

// #include <stdlib.h>
// #include "ibv.h"
import "C"

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

// connManager connects one iWARP queue pair through rdma_cm(7). iWARP runs over a TCP connection
// between the adapters, so one end listens and the other dials.
type connManager struct {
	c       *C.struct_dfs_cm
	local   endpoint
	port    uint32 // listening port
	dials   bool
	started bool
	events  *os.File // the event channel, registered with the runtime's netpoller
	raw     syscall.RawConn
}

var loadConnManager = sync.OnceValue(func() string { return errorText(C.dfs_cm_load()) })

// iwarpAddress returns the local IP address that the connection manager resolves to the given
// adapter.
func iwarpAddress(device string) (ip [16]byte, err error) {
	if reason := loadConnManager(); reason != "" {
		return ip, errors.New(reason)
	}
	all, err := net.InterfaceAddrs()
	if err != nil {
		return ip, err
	}
	for _, a := range all {
		n, ok := a.(*net.IPNet)
		if !ok || n.IP.IsLoopback() || n.IP.IsLinkLocalUnicast() {
			continue
		}
		ip = [16]byte(n.IP.To16())
		if m, err := listen(device, ip); err == nil {
			m.release()
			return ip, nil
		}
	}
	return ip, fmt.Errorf("the network device of adapter %s has no address", device)
}

func listen(device string, ip [16]byte) (*connManager, error) {
	m := &connManager{c: (*C.struct_dfs_cm)(C.calloc(1, C.sizeof_struct_dfs_cm))}
	name := C.CString(device)
	defer C.free(unsafe.Pointer(name))
	var port C.uint16_t
	if err := errnoOf(C.dfs_cm_open(m.c, name, (*C.uint8_t)(unsafe.Pointer(&ip[0])), &port)); err != nil {
		m.release()
		return nil, fmt.Errorf("connection manager: listening on %v: %w", net.IP(ip[:]), err)
	}
	m.port = uint32(port)
	return m, nil
}

// newConnManager starts listening for the peer of the queue pair at end.
func newConnManager(d *adapter, end endpoint) (*connManager, error) {
	m, err := listen(d.devName, end.gid)
	if err != nil {
		return nil, err
	}
	m.c.qp, m.local = C.uint32_t(end.number), end
	m.local.number = m.port
	fd, _, errno := syscall.Syscall(syscall.SYS_FCNTL, uintptr(m.c.fd), syscall.F_DUPFD_CLOEXEC, 0)
	if errno != 0 {
		m.release()
		return nil, errno
	}
	m.events = os.NewFile(fd, "connection manager")
	if m.raw, err = m.events.SyscallConn(); err != nil {
		_ = m.events.Close()
		m.release()
		return nil, err
	}
	return m, nil
}

// connect starts connecting to remote. The end with the lower address dials. To keep third parties
// out, both ends present the sequence numbers that they exchanged over the nodes' TCP connection.
func (m *connManager) connect(remote endpoint) error {
	sortKey := func(e endpoint) []byte { return binary.BigEndian.AppendUint32(e.gid[:], e.number) }
	dialer, listener := m.local, remote
	m.dials = bytes.Compare(sortKey(m.local), sortKey(remote)) < 0
	if !m.dials {
		dialer, listener = remote, m.local
	}
	m.c.secret[0], m.c.secret[1] = C.uint32_t(dialer.sequence), C.uint32_t(listener.sequence)
	m.started = true
	if !m.dials {
		return nil
	}
	return errnoOf(C.dfs_cm_dial(m.c, (*C.uint8_t)(unsafe.Pointer(&remote.gid[0])), C.uint16_t(remote.number)))
}

// establish waits until the queue pair is connected and reports whether this end sends first. The
// dialer does, because only the listener can cope with data that arrives while it is still
// finishing the handshake.
func (m *connManager) establish(deadline time.Time) (first bool, err error) {
	if !m.started {
		return false, errors.New("establish called before connect")
	}
	if err := m.events.SetReadDeadline(deadline); err != nil {
		return false, err
	}
	var failed error
	err = m.raw.Read(func(uintptr) bool {
		for {
			failed = errnoOf(C.dfs_cm_event(m.c))
			if failed != syscall.EINPROGRESS {
				return failed != syscall.EAGAIN
			}
		}
	})
	if err == nil {
		err = failed
	}
	return m.dials, err
}

func (m *connManager) release() {
	C.dfs_cm_close(m.c)
	C.free(unsafe.Pointer(m.c))
}
