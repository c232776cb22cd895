package posix

import (
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
)

var crowdFlag = flag.Int("crowd", 300, "number of changes that TestCoherenceWithReaders verifies")

// A read sees every acknowledged change even while other threads on its mount keep requesting the
// file's attributes, which makes the kernel discard some GETATTR replies.
func TestCoherenceWithReaders(t *testing.T) {
	w := newWorkspace(t, true)
	at := func(node int) string { return filepath.Join(cluster.mount(node), w.dir, "f") }
	got := w.at(1, root).call(0, request{Op: "readers", Path: at(0), Path2: at(1), A: int64(*crowdFlag)})
	if len(got.Data) > 0 {
		t.Fatal(string(got.Data))
	}
}

// checkWithReaders repeatedly changes a file through the path from and verifies it through the path
// to, with readers running in the background. Most changes preserve the size, some extend the file,
// and some truncate it first.
func checkWithReaders(from, to string, changes int) error {
	if err := os.WriteFile(from, make([]byte, 100), 0o644); err != nil {
		return err
	}
	f, err := os.Open(to)
	if err != nil {
		return err
	}
	defer f.Close()
	var stop atomic.Bool
	var all sync.WaitGroup
	defer all.Wait()
	defer stop.Store(true)
	for range 3 {
		all.Go(func() {
			for p := make([]byte, 8192); !stop.Load(); {
				_, _ = f.ReadAt(p, 0)
			}
		})
	}
	text, got := make([]byte, 100), make([]byte, 8192)
	for i := 1; i <= changes; i++ {
		switch {
		case i%50 == 0:
			text = make([]byte, 100)
		case i%3 == 0:
			text = make([]byte, len(text)+97)
		}
		binary.NativeEndian.PutUint64(text, uint64(i))
		binary.NativeEndian.PutUint64(text[len(text)-8:], uint64(i))
		if err := rewrite(from, text, i%50 == 0); err != nil {
			return err
		}
		if n, _ := f.ReadAt(got, 0); n < len(text) || string(got[:len(text)]) != string(text) {
			return fmt.Errorf("change %d: read %d bytes from change %d, want %d bytes", i, n,
				binary.NativeEndian.Uint64(got), len(text))
		}
	}
	return nil
}

// rewrite overwrites a file in place, truncating it first if empty is set.
func rewrite(path string, text []byte, empty bool) error {
	flags := os.O_WRONLY
	if empty {
		flags |= os.O_TRUNC
	}
	f, err := os.OpenFile(path, flags, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(text, 0)
	return errors.Join(err, f.Close())
}
