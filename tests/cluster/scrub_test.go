package cluster

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Corruption in a running node's log is repaired from its peers, both on read and by dfs scrub.
func TestRepair(t *testing.T) {
	c := start(t)
	text := strings.Repeat("the quick brown fox jumps over the lazy dog; ", 3000)
	c.write(1, "fox", text)
	if got := c.read(2, "fox"); got != text {
		t.Fatal("node 2 does not have the file")
	}
	data := c.data(2)
	corrupt := func() {
		segments, err := filepath.Glob(filepath.Join(c.replica(2, 1), "segments", "segment-*"))
		if err != nil || len(segments) == 0 {
			t.Fatalf("no segments: %v", err)
		}
		log, err := os.OpenFile(segments[0], os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer log.Close()
		b := make([]byte, 1<<20)
		n, _ := log.ReadAt(b, 0)
		at := bytes.Index(b[:n], []byte("lazy dog; the quick"))
		if at < 0 {
			t.Fatal("the text is not in the log")
		}
		if _, err := log.WriteAt([]byte("busy"), int64(at)); err != nil {
			t.Fatal(err)
		}
	}
	scrub := func(want string) {
		t.Helper()
		if out, err := runDFS("scrub", "--data", data); err != nil || !strings.Contains(out, want) {
			t.Errorf("scrub: %v, %s", err, out)
		}
	}
	scrub(" 0 repaired")
	corrupt()
	scrub(" 1 repaired")
	scrub(" 0 repaired")
	corrupt()
	// Use a historical read, because the current file is in the page cache.
	now := time.Now()
	if got := c.read(2, fmt.Sprintf("fox@t=%d.%09d", now.Unix(), now.Nanosecond())); got != text {
		t.Error("corrupt data was served")
	}
	scrub(" 0 repaired")
}
