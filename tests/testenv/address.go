package testenv

import (
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
)

// FreeAddress returns a TCP address on 127.0.0.1 that stays available until the test ends, even
// while nothing listens on it. The port is below Linux's ephemeral range, so no outgoing connection
// takes it, and the UDP port of the same number is held as a lock against concurrent tests.
func FreeAddress(t testing.TB) string {
	t.Helper()
	address, release, err := ReserveAddress()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return address
}

// ReserveAddress is FreeAddress outside a test. The address stays available until release is called.
func ReserveAddress() (address string, release func(), err error) {
	const low, high = 10000, 17000 // package devcluster uses the ports above
	for range 1000 {
		address := fmt.Sprint("127.0.0.1:", low+rand.IntN(high-low))
		lock, err := net.ListenPacket("udp", address)
		if err != nil {
			continue
		}
		// Probe by dialing. A listener would outlive Close in a child that another test is forking.
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return address, func() { lock.Close() }, nil
		}
		conn.Close()
		lock.Close()
	}
	return "", nil, fmt.Errorf("no free port between %d and %d", low, high)
}
