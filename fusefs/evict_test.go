package fusefs

import (
	"os"
	"path/filepath"
	"testing"

	"dfs/internal/linux/kernel"
)

// A mount sheds live and historical inodes beyond its limit, and keeps those that are in use.
func TestMaxInodes(t *testing.T) {
	const limit = 64
	m := mount(t, func(c *Config) { c.MaxInodes = limit })
	m.need(t, kernel.Prune)
	m.sh(t, "mkdir d; for i in $(seq 300); do echo $i > d/$i; done; mkdir @snapshots/s")
	open, err := os.Open(filepath.Join(m.dir, "d", "7"))
	must(t, err)
	defer open.Close()
	for range 2 {
		if lines := m.sh(t, "cat d/* @snapshots/s/d/* | wc -l"); lines != "600" {
			t.Fatalf("read %s lines, want 600", lines)
		}
		eventually(t, "the surplus is evicted", func() bool { st := m.Stats(); return st.Nodes+st.Past <= limit })
	}
	p := make([]byte, 8)
	if n, err := open.Read(p); err != nil || string(p[:n]) != "7\n" {
		t.Errorf("the open file has %q, %v", p[:n], err)
	}
}
