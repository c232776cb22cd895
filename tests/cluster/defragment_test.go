package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// MT4: logs that are appended in turns are defragmented in any group, unless their history budget
// is half used. That changes no contents, attributes or versions, now or in a snapshot.
func TestDefragmentation(t *testing.T) {
	const lines = 600
	c := start(t, "--nodes", "4", "--replicas", "3", "--shards", "8")
	run(t, c.path(1), "mkdir", "logs")
	c.dfs("quota", "set", "-y", c.path(1, "logs"), "--history", "2MiB")
	c.write(1, "logs/old", strings.Repeat("x", 1<<20))
	c.write(1, "logs/old", "")
	names := []string{"logs/a", "logs/b"}
	var files []*os.File
	for _, name := range names {
		f, err := os.OpenFile(c.path(1, name), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	var want strings.Builder
	for i := range lines {
		line := fmt.Sprintf("%079d\n", i)
		for _, f := range files {
			if _, err := f.WriteString(line); err != nil {
				t.Fatal(err)
			}
		}
		want.WriteString(line)
	}
	for _, f := range files {
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
	}
	run(t, c.path(1), "mkdir", "@snapshots/s")
	describe := func() (all []string) {
		for _, name := range names {
			var st unix.Stat_t
			if err := unix.Stat(c.path(2, name), &st); err != nil {
				t.Fatal(err)
			}
			all = append(all, fmt.Sprint(st.Size, st.Blocks, st.Mtim, st.Ctim), run(t, c.path(2), "ls", "logs/@history/"+filepath.Base(name)))
		}
		return all
	}
	before := describe()

	// Nothing but the replaced extents can be in the snapshot and not in the present.
	time.Sleep(2500 * time.Millisecond) // two passes
	if n := c.heaviest(1).Snapshots; n > 0 {
		t.Errorf("defragmentation added %d bytes to a budget that was half used", n)
	}
	c.dfs("quota", "set", "-y", c.path(1, "logs"), "--history", "1GiB")
	waitFor(t, "defragmentation", func() bool { return c.heaviest(1).Snapshots >= 2*int64(want.Len()) })
	if after := describe(); !slices.Equal(after, before) {
		t.Errorf("attributes and versions changed from %q to %q", before, after)
	}
	for n := 1; n <= 4; n++ {
		for _, name := range names {
			if c.read(n, name) != want.String() || c.read(n, "@snapshots/s", name) != want.String() {
				t.Errorf("node %d reads %s wrongly", n, name)
			}
		}
	}
}
