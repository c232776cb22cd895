package tcp

import (
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// rawConn returns the socket of nc, or nil if nc is wrapped or not a socket.
func rawConn(nc net.Conn) syscall.RawConn {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return nil
	}
	rc, err := sc.SyscallConn()
	if err != nil {
		return nil
	}
	return rc
}

// setSocketOptions disables Nagle's algorithm and enables dead peer detection on a TCP connection.
func setSocketOptions(nc net.Conn, deadAfter time.Duration) {
	tc, ok := nc.(*net.TCPConn)
	if !ok {
		return
	}
	// Errors are ignored: without these options the connection is only slower.
	_ = tc.SetNoDelay(true)
	probe := max(deadAfter/4, time.Second)
	_ = tc.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: probe, Interval: probe, Count: 3})
	rc := rawConn(nc)
	if rc == nil {
		return
	}
	_ = rc.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadAfter.Milliseconds()))
	})
}

const (
	// lowLatencyRTT is the longest round-trip time for which smallSendBuffer still sustains 20
	// Gbit/s.
	lowLatencyRTT = 100 * time.Microsecond
	// smallSendBuffer is the send buffer size of low-latency connections, including kernel
	// overhead. It is small enough for the data to stay in the CPU cache until a local receiver
	// copies it, and large enough that the sender rarely blocks. At 64 KiB the sender blocks too
	// often; from 512 KiB the data falls out of the cache.
	smallSendBuffer = 256 << 10
)

// limitSendBuffer shrinks the send buffer of a low-latency connection. It runs after the handshake,
// when the kernel has several RTT samples. Other connections keep the kernel's autotuning, which
// they need to saturate the network.
func limitSendBuffer(nc net.Conn) {
	rc := rawConn(nc)
	if rc == nil {
		return
	}
	_ = rc.Control(func(fd uintptr) {
		if _, local := nc.(*net.UnixConn); !local {
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			if err != nil || !isLowLatency(info.Min_rtt) {
				return
			}
		}
		_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUF, smallSendBuffer/2) // the kernel doubles it
	})
}

// isLowLatency reports whether a minimum RTT in microseconds is within lowLatencyRTT. Without a
// sample, the kernel reports 0 or math.MaxUint32.
func isLowLatency(micros uint32) bool {
	return micros > 0 && micros <= uint32(lowLatencyRTT.Microseconds())
}
