package delay

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	device = "delay"
	mtu    = 65535 // about that of the loopback interface
	// headerBytes is the size of struct virtio_net_hdr, which precedes each packet.
	headerBytes = 10
)

// Packets adds roundTrip to every exchange with 127.0.0.1 and with the other local addresses that
// are given, for as long as this process runs. The process must have a network namespace of its own.
func Packets(roundTrip time.Duration, addresses ...string) error {
	fd, err := openTUN(device)
	if err != nil {
		return err
	}
	go echoPackets(fd, roundTrip/2)
	for name, value := range map[string]string{"accept_local": "1", "route_localnet": "1", "rp_filter": "0"} {
		for _, dir := range []string{"all", device} {
			if err := os.WriteFile("/proc/sys/net/ipv4/conf/"+dir+"/"+name, []byte(value), 0); err != nil {
				return err
			}
		}
	}
	commands := []string{"link set lo up", fmt.Sprintf("link set %s mtu %d txqueuelen 10000 up", device, mtu)}
	for _, host := range append(addresses, "127.0.0.1") {
		commands = append(commands, fmt.Sprintf("route add %s dev %s src %[1]s table 1", host, device))
	}
	// Packets from sockets take those routes. Those from the device go on to the table of local addresses.
	commands = append(commands,
		"rule add priority 1 iif lo table 1", "rule add priority 2 table local", "rule delete priority 0")
	for _, command := range commands {
		if out, err := exec.Command("ip", strings.Fields(command)...).CombinedOutput(); err != nil {
			return fmt.Errorf("ip %s: %w: %s", command, err, bytes.TrimSpace(out))
		}
	}
	return nil
}

// openTUN creates a TUN device that lasts as long as this process.
func openTUN(name string) (fd int, err error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return 0, err
	}
	if fd, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0); err != nil {
		return 0, fmt.Errorf("--round-trip needs /dev/net/tun: %w", err)
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return 0, os.NewSyscallError("TUNSETIFF", err)
	}
	// A network adapter computes checksums at no cost to the processors. With this, the header of
	// each packet says that its checksum is still to be computed, and the receiving side accepts that.
	return fd, os.NewSyscallError("TUNSETOFFLOAD", unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM))
}

// echoPackets writes each packet of a TUN device back after a delay. It waits in ppoll, because Go's
// timers can be a millisecond late.
func echoPackets(fd int, delay time.Duration) {
	runtime.LockOSThread()
	// A wire does not wait for a CPU. If these fail, the report shows a longer round trip.
	_ = unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), -20)
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0)
	type packet struct {
		due  time.Time
		data []byte
	}
	var queue []packet
	var spare [][]byte
	for {
		for ; len(queue) > 0 && time.Until(queue[0].due) <= 0; queue = queue[1:] {
			_, _ = unix.Write(fd, queue[0].data) // TCP repeats a lost packet
			spare = append(spare, queue[0].data)
		}
		if len(spare) == 0 {
			spare = append(spare, make([]byte, headerBytes+mtu))
		}
		buf := spare[len(spare)-1][:headerBytes+mtu]
		if n, err := unix.Read(fd, buf); err == nil {
			spare = spare[:len(spare)-1]
			queue = append(queue, packet{time.Now().Add(delay), buf[:n]})
			continue
		}
		var timeout *unix.Timespec
		if len(queue) > 0 {
			timeout = new(unix.NsecToTimespec(int64(max(time.Until(queue[0].due), 0))))
		}
		_, _ = unix.Ppoll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, timeout, nil)
	}
}

// RoundTrip returns the median time in which a byte comes back over TCP.
func RoundTrip() (time.Duration, error) {
	l, err := net.Listen("tcp", "localhost:0")
	if err != nil {
		return 0, err
	}
	defer l.Close()
	go func() {
		if conn, err := l.Accept(); err == nil {
			_, _ = io.Copy(conn, conn)
			conn.Close()
		}
	}()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	times, b := make([]time.Duration, 101), []byte{0}
	for i := range times {
		start := time.Now()
		if _, err = conn.Write(b); err == nil {
			_, err = conn.Read(b)
		}
		if err != nil {
			return 0, err
		}
		times[i] = time.Since(start)
	}
	slices.Sort(times)
	return times[len(times)/2], nil
}
