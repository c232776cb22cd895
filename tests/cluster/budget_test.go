package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"dfs/internal/api/control"
)

func (c *cluster) retention(node int, args ...string) string {
	c.t.Helper()
	return c.dfs(append([]string{"retention", "--data", c.data(node)}, args...)...)
}

// heaviest returns the producer with the most history.
func (c *cluster) heaviest(node int) control.Producer {
	c.t.Helper()
	var out struct{ History control.History }
	if err := json.Unmarshal([]byte(c.retention(node, "--json")), &out); err != nil {
		c.t.Fatal(err)
	}
	return out.History.Producers[0]
}

func TestHistoryBudget(t *testing.T) {
	c := start(t)
	version := func(i int) string { return strings.Repeat(fmt.Sprint(i%10), 1<<20) }
	c.write(1, "quiet", "old")
	c.write(1, "heavy", version(0))
	run(t, c.path(1), "mkdir", "@snapshots/s")
	c.write(1, "heavy", version(1))
	then := "@t=" + stamp(time.Now())
	c.write(1, "quiet", "new")
	c.retention(2, "set", "-y", "--budget", "4MiB")
	for i := range 80 { // more than a segment of the log
		c.write(2, "heavy", version(i))
	}
	for n := 1; n <= 3; n++ {
		waitFor(t, "thinning", func() bool { p := c.heaviest(n); return p.Thinned > 0 && p.Bytes <= 4<<20 })
		waitFor(t, "compaction", func() bool {
			log, _ := os.ReadFile(filepath.Join(c.dir, fmt.Sprint("node", n), "log"))
			return strings.Contains(string(log), "thinned history") &&
				strings.Contains(string(log), "gave back disk space")
		})
		if _, err := os.ReadFile(c.path(n, then, "heavy")); !errors.Is(err, syscall.ESTALE) {
			t.Errorf("node %d, thinned version: %v", n, err)
		}
		if c.read(n, then, "quiet") != "old" || c.read(n, "@t=s", "heavy") != version(0) ||
			c.read(n, "heavy") != version(79) {
			t.Errorf("node %d lost the neighbour's history, the snapshot or the current version", n)
		}
	}
}

func TestRefusedProducer(t *testing.T) {
	c := start(t)
	run(t, c.path(1), "mkdir", "ann")
	c.dfs("quota", "set", "-y", c.path(1, "ann"), "--history", "64KiB")
	c.write(1, "ann/small", "x")
	c.write(1, "ann/large", strings.Repeat("x", 1<<20))
	run(t, c.path(1), "sh", "-c", "mkdir @snapshots/s && rm ann/large")
	write := func() error { return os.WriteFile(c.path(2, "ann/small"), []byte("y"), 0o644) }
	waitFor(t, "refusal", func() bool { return errors.Is(write(), syscall.EDQUOT) })

	c.dfs("dev", "stop", c.dir)
	c.dfs("dev", "start", c.dir)
	if err := write(); !errors.Is(err, syscall.EDQUOT) {
		t.Errorf("after a restart: %v", err)
	}
	if text := c.retention(3); !strings.Contains(text, "--history SIZE") || !c.heaviest(3).Refused {
		t.Errorf("dfs retention does not explain the refusal:\n%s", text)
	}
	c.write(2, "neighbour", "unaffected")
	run(t, c.path(2), "sh", "-c", "rm ann/small && rmdir @snapshots/s")
	waitFor(t, "end of the refusal", func() bool { return write() == nil })
}

// dfs watch must not skip changes silently, and must keep working for other directories.
func TestWatchThinnedDirectory(t *testing.T) {
	c := start(t)
	run(t, c.path(1), "mkdir", "quiet")
	then := stamp(time.Now())
	run(t, c.path(1), "sh", "-c", "mkdir busy && cd busy && touch ../quiet/f $(seq 50) && rm *")
	c.dfs("quota", "set", "-y", c.path(1, "busy"), "--history", "1KiB")
	waitFor(t, "an error from dfs watch", func() bool {
		out, err := runDFS("watch", "--once", "--after", then, c.path(2))
		return err != nil && strings.Contains(out, "were thinned")
	})
	if out := c.dfs("watch", "--once", "--after", then, c.path(2, "quiet")); !strings.Contains(out, "quiet/f") {
		t.Errorf("changes in the quiet directory: %q", out)
	}
}
