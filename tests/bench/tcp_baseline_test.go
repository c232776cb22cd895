package bench

import (
	"net"
	"path/filepath"
	"testing"

	"dfs/internal/leaf/ids"
)

// A member that cannot create its file fails without blocking its peers.
func TestBaselineFileError(t *testing.T) {
	dirs := []string{filepath.Join(t.TempDir(), "missing"), t.TempDir()}
	var listeners []net.Listener
	var addrs []string
	for range dirs {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		listeners, addrs = append(listeners, l), append(addrs, " "+l.Addr().String())
	}
	load := Load{Members: 2, Senders: 1, Size: 10, ClosedLoop: true, Sync: true}
	for r, dir := range dirs {
		b, err := newTCPBaseline(load, ids.Rank(r), addrs, listeners[r], dir)
		if (err != nil) != (r == 0) {
			t.Errorf("member %d: %v", r+1, err)
		}
		if b != nil {
			b.close()
		}
	}
}
