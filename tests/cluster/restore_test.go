package cluster

import (
	"errors"
	"os"
	"strings"
	"testing"
)

// A restore does not overwrite the pages of a database that runs on another machine, although that takes no lock.
func TestRestoreUnderRemoteWriter(t *testing.T) {
	t.Parallel()
	c := start(t)
	page := func(text string) string { return strings.Repeat(text+"\x00", 2048) }
	run(t, c.path(1), "mkdir", "db")
	c.write(1, "db/data", page("a"))
	c.dfs("snapshot", "create", "s", c.path(1))
	f, err := os.OpenFile(c.path(1, "db/data"), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	_, err = f.WriteString(page("b"))
	if err = errors.Join(err, f.Sync()); err != nil {
		t.Fatal(err)
	}
	if c.read(3, "db/data") != page("b") { // a reader takes the privileges of the writer
		t.Fatal("the write is missing")
	}

	out, err := runDFS("restore", "--at", "s", c.path(2, "db"))
	if err == nil || !strings.Contains(out, "is open on node 1") || c.read(2, "db/data") != page("b") {
		t.Errorf("while the file is open: %v, %s", err, out)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	c.dfs("restore", "--at", "s", c.path(2, "db"))
	if c.read(1, "db/data") != page("a") {
		t.Error("the file is not restored after it was closed")
	}
}
