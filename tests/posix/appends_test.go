package posix

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

// appendedLine returns the i-th line of a writer. Lines are unique and up to three pages long.
func appendedLine(writer, i int) []byte {
	length := rand.New(rand.NewPCG(uint64(writer), uint64(i))).IntN(9000)
	return append(bytes.Repeat([]byte{'a' + byte(writer)}, length), fmt.Sprintf(" %d %d\n", writer, i)...)
}

// appendLines appends lines through a read-write descriptor, like fopen(3) with mode "a+".
func appendLines(path string, writer, lines int) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	for i := range lines {
		if _, err := f.Write(appendedLine(writer, i)); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	return f.Close()
}

// Concurrent appends on three mounts are atomic, and each writer's lines stay in order.
func TestAppendedLines(t *testing.T) {
	const lines = 150
	w := newWorkspace(t, false)
	var replies []<-chan reply
	for n := range mounts {
		replies = append(replies, w.at(n, root).agent.begin(request{
			Op: "appendlines", Path: "log", A: int64(n), B: lines,
		}))
	}
	for _, r := range replies {
		if got := <-r; got.Errno != 0 || len(got.Data) > 0 {
			t.Fatalf("%v %s", got.Errno, got.Data)
		}
	}
	all, err := os.ReadFile(filepath.Join(cluster.mount(0), w.dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	var next [mounts]int
	for line := range bytes.Lines(all) {
		writer := 0
		for writer < mounts && !bytes.Equal(line, appendedLine(writer, next[writer])) {
			writer++
		}
		if writer == mounts {
			t.Fatalf("after %v lines: unexpected line of %d bytes: %.20q…%q", next, len(line), line,
				line[max(0, len(line)-20):])
		}
		next[writer]++
	}
	if next != [mounts]int{lines, lines, lines} {
		t.Errorf("lines per writer = %v, want %d each", next, lines)
	}
}
