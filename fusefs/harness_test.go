package fusefs

import (
	"fmt"
	"os"
	"testing"
	"time"
)

// eventually polls ok for up to a minute. It is for background work that signals no completion.
func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	deadline := time.After(time.Minute)
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-deadline:
			t.Fatalf("timed out waiting until %s", what)
		case <-tick.C:
		}
	}
}

// awaitOrphans waits until exactly left orphans remain.
func (m *testMount) awaitOrphans(t testing.TB, left int) {
	t.Helper()
	eventually(t, "the orphans are reaped", func() bool { return len(m.store.Orphans()) == left })
}

// procFileOf returns a file in a process's directory in /proc, or "".
func procFileOf(id uint32, name string) string {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", id, name))
	return string(b)
}

var pageSize = os.Getpagesize()

// largeWrite is the size of a write that is too large to merge.
const largeWrite = 64 << 10
