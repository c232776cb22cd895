package cluster

import (
	"errors"
	"os"
	"testing"
	"time"
)

// A snapshot is visible on all nodes and outlives the history around it, also after a change of
// leader.
func TestRetention(t *testing.T) {
	c := start(t)
	c.write(1, "plan.md", "first")
	if err := os.Mkdir(c.path(2, "@snapshots", "before"), 0o755); err != nil {
		t.Fatal(err)
	}
	c.write(3, "plan.md", "second, longer")
	then := "@t=" + stamp(time.Now())
	c.write(1, "plan.md", "third")
	for n := 1; n <= 3; n++ {
		old, past := c.read(n, "@snapshots/before/plan.md"), c.read(n, then, "plan.md")
		if old != "first" || past != "second, longer" {
			t.Errorf("node %d has %q in the snapshot and %q after it", n, old, past)
		}
	}
	expire := func(by int, past string) {
		t.Helper()
		c.dfs("retention", "set", "-y", "--all", "1s", "--hourly", "0s", "--daily", "0s", "--data", c.data(by))
		for n := by; n <= 3; n++ {
			waitFor(t, "expiry of "+past, func() bool { return c.read(n, past, "plan.md") == "first" })
			if now := c.read(n, "plan.md"); now == "first" {
				t.Errorf("node %d: the current version expired too", n)
			}
		}
	}
	expire(1, then)
	c.dfs("dev", "kill", c.dir, "1")
	c.write(2, "plan.md", "fourth")
	then = "@t=" + stamp(time.Now())
	c.write(2, "plan.md", "fifth")
	expire(2, then)
	if err := os.Remove(c.path(3, "@snapshots", "before")); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(c.path(2, "@t=before")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("stat of a removed snapshot: %v, want ENOENT", err)
	}
}
