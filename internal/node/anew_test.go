package node

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"dfs/tests/testenv"
)

// A node that finds its index damaged while it serves makes it again, though nobody writes. Who uses the mount has to open it again.
func TestAnewWhileInUse(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "only root can take a mount from who uses it")
	}
	c := mountConfig(t)
	names := make([]string, 3000) // more than one block of the index
	for i := range names {
		names[i] = filepath.Join(c.Mount, fmt.Sprintf("file%04d", i))
	}
	l := live(t, c)
	for _, name := range names {
		if err := os.WriteFile(name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	l.end()
	l = live(t, c)
	f, err := os.Open(names[0])
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	tables, err := filepath.Glob(filepath.Join(c.Data, indexName, "*.sst"))
	if err != nil || len(tables) == 0 {
		t.Fatalf("no tables in the index, %v", err)
	}
	for _, table := range tables {
		damage(t, table)
	}
	for deadline := time.Now().Add(30 * time.Second); ; {
		bad := 0
		for _, name := range names {
			if _, err := os.Stat(name); err != nil {
				bad++
			}
		}
		if _, err := f.Stat(); err != nil && bad == 0 {
			break
		}
		select {
		case err := <-l.ended:
			t.Fatalf("the node ended: %v", err)
		default:
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d files cannot be read", bad)
		}
	}
	l.end()
}

// damage changes the first half of a file in place.
func damage(t *testing.T, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	st, err := f.Stat()
	if err == nil {
		_, err = f.WriteAt(bytes.Repeat([]byte{0x55}, int(st.Size()/2)), 0)
	}
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
}
