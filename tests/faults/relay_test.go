package faults

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/internal/host/config"
	"dfs/internal/node"
	"dfs/tests/testenv"
)

// copyFile copies and syncs a file. It uses dd because the test process must not access mounts.
func copyFile(from, to string) error {
	if out, err := exec.Command("dd", "if="+from, "of="+to, "bs=1M", "conv=fsync").CombinedOutput(); err != nil {
		return fmt.Errorf("dd of=%s: %w: %s", to, err, bytes.TrimSpace(out))
	}
	return nil
}

// randomFile creates a file of size random bytes.
func randomFile(t testing.TB, size int) (path string, content []byte) {
	t.Helper()
	rng := testenv.Rand(t)
	for len(content) < size {
		content = append(content, byte(rng.Uint32()))
	}
	path = filepath.Join(t.TempDir(), "noise")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return path, content
}

// FT1: a node is killed while it relays a large write. The synced file is intact on the survivors,
// and on the relay after its restart.
func TestRelayIsKilled(t *testing.T) {
	c := start(t, devcluster.Options{Shards: 4, Configure: func(c *node.Config) { c.Relay = config.RelayOn }})
	from, content := randomFile(t, 12<<20+12345)
	for cycle := range 2 {
		name, relay := fmt.Sprint("file", cycle), 2+cycle%2
		done := make(chan error, 1)
		go func() { done <- copyFile(from, c.path(1, name)) }()
		time.Sleep(time.Duration(20*(1+cycle)) * time.Millisecond)
		c.kill(relay)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		c.restart(relay)
		for n := 1; n <= size; n++ {
			if c.readFile(n, name) != string(content) {
				t.Errorf("FT1: node %d: %s has the wrong contents", n, name)
			}
		}
	}
}

// BenchmarkRelay measures the replication throughput of a large file with relaying off, on and
// automatic, on 200 Mbit/s and on unlimited links. It requires root.
//
//	go test ./tests/faults -run XXX -bench Relay -benchtime 3x
func BenchmarkRelay(b *testing.B) {
	const mib = 64
	from, _ := randomFile(b, mib<<20)
	for _, links := range []struct {
		nodes, mbits int // 0: no limit
	}{{3, 200}, {5, 200}, {3, 0}} {
		for _, relay := range []string{config.RelayOff, config.RelayOn, config.RelayAuto} {
			b.Run(fmt.Sprintf("nodes=%d/Mbits=%d/relay=%s", links.nodes, links.mbits, relay), func(b *testing.B) {
				w := newNetwork(b, links.nodes)
				c := startIn(b, w, func(c *node.Config) { c.Relay = relay })
				if links.mbits > 0 {
					w.limit(links.mbits)
				}
				for i := 0; b.Loop(); i++ {
					if err := copyFile(from, c.path(1+i%2, fmt.Sprint("file", i))); err != nil {
						b.Fatal(err)
					}
				}
				b.ReportMetric(float64(mib*b.N)/b.Elapsed().Seconds(), "MiB/s")
			})
		}
	}
}
