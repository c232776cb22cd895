package tcp

import (
	"math"
	"testing"

	"golang.org/x/sys/unix"
)

// Both ends of a loopback connection get the small send buffer, whether or not it is wrapped.
func TestLoopbackSendBuffer(t *testing.T) {
	for secure, edit := range map[bool]func(*Config){
		false: forceTCP,
		true:  func(cfg *Config) { forceTCP(cfg); cfg.Secure = wrapConn },
	} {
		one, two, _ := startPair(t, edit)
		for _, p := range []*peer{one.peer(2), two.peer(1)} {
			p.mu.Lock()
			c := p.conn
			p.mu.Unlock()
			size, err := 0, error(nil)
			readSize := func(fd uintptr) { size, err = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUF) }
			if c.sock != nil {
				readSize(uintptr(c.sock.fd))
			} else if cerr := rawConn(c.base).Control(readSize); cerr != nil {
				t.Fatal(cerr)
			}
			if err != nil || size != smallSendBuffer {
				t.Errorf("secure %v: node %d has a send buffer of %d (%v), want %d",
					secure, c.p.f.cfg.Self, size, err, smallSendBuffer)
			}
		}
	}
}

// A connection with a long or unknown RTT does not count as low-latency.
func TestIsLowLatency(t *testing.T) {
	for micros, want := range map[uint32]bool{
		0: false, 1: true, 100: true, 101: false, 20_000: false, math.MaxUint32: false,
	} {
		if isLowLatency(micros) != want {
			t.Errorf("isLowLatency(%d) = %v", micros, !want)
		}
	}
}
