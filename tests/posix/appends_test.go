package posix

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/linux/kernel"
	"dfs/tests/testenv"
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

// RWF_APPEND and RWF_NOAPPEND override the descriptor, although each kernel has an old size.
func TestAppendFlags(t *testing.T) {
	w := newWorkspace(t, true)
	for name, way := range ways {
		if !way.hasFlags {
			continue
		}
		plain := w.at(0, alice).open(name, unix.O_CREAT|unix.O_WRONLY, 0o666)
		direct := w.at(1, root).open(name, unix.O_WRONLY|unix.O_DIRECT, 0)
		log := w.at(2, root).open(name, unix.O_WRONLY|unix.O_APPEND, 0)
		var want []byte
		// The long run lets the first mount find out that it is alone, which must not last.
		for i, f := range append(slices.Repeat([]*file{plain}, 300), direct, plain, log, direct, plain, log) {
			line := fmt.Appendln(nil, "line", i)
			f.call(0, request{Op: "put", Way: name, Data: line, C: unix.RWF_APPEND})
			want = append(want, line...)
		}
		if !testenv.Predates(kernel.NoAppend) {
			log.call(0, request{Op: "put", Way: name, Data: []byte("HEAD"), C: unix.RWF_NOAPPEND})
			copy(want, "HEAD")
			log.call(0, request{Op: "put", Way: name, Data: []byte("TAIL"), A: int64(len(want) + 1), C: unix.RWF_NOAPPEND})
			want = append(want, "\x00TAIL"...)
		}
		got := w.at(0, root).open(name, unix.O_RDONLY, 0).call(0, request{Op: "pread", A: 1 << 16}).Data
		if !bytes.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

// An asynchronous direct write keeps RWF_APPEND although another mount makes the file grow at that moment. The
// first write to a file is the likeliest to meet that, because the kernel asks for the file's capabilities.
func TestAsyncAppendWhileFileGrows(t *testing.T) {
	const lines = 3
	w := newWorkspace(t, true)
	for round := range 60 {
		name := fmt.Sprint("log", round)
		direct := w.at(1, root).open(name, unix.O_CREAT|unix.O_RDWR|unix.O_DIRECT, 0o666)
		appended := w.at(0, root).agent.begin(request{Op: "appendlines", Path: name, B: lines})
		time.Sleep(time.Duration(round) * 300 * time.Microsecond) // to meet each phase of those appends
		direct.call(0, request{Op: "put", Way: "aio", Data: []byte("!"), C: unix.RWF_APPEND})
		<-appended
		direct.close()
		want := 1
		for i := range lines {
			want += len(appendedLine(0, i))
		}
		if got, err := os.ReadFile(filepath.Join(cluster.mount(0), w.dir, name)); len(got) != want {
			t.Errorf("%s has %d bytes, %v; want %d", name, len(got), err, want)
		}
	}
}

// The rings of a process have an append and another write, and either could have caused the request. The
// write fails if the difference matters.
func TestMixedAppendFlags(t *testing.T) {
	w := newWorkspace(t, true)
	f := w.at(0, root).open("f", unix.O_CREAT|unix.O_WRONLY, 0o666)
	other := w.at(1, root).open("f", unix.O_RDWR, 0)
	other.call(0, request{Op: "write", Data: []byte("other")})
	f.call(0, request{Op: "leaveappend"})
	f.call(unix.EOPNOTSUPP, request{Op: "put", Way: "uring", A: 5, Data: []byte("x")})
	if got := other.call(0, request{Op: "pread", A: 100}).Data; string(got) != "other" {
		t.Errorf("the file has %q", got)
	}
}

// A mapping and a descriptor with O_APPEND, which bypasses the page cache, see each other's bytes on one mount.
func TestAppendBesideMapping(t *testing.T) {
	a := newWorkspace(t, false).at(0, root)
	mapper := a.open("f", unix.O_CREAT|unix.O_RDWR, 0o666)
	appender := a.open("f", unix.O_RDWR|unix.O_APPEND, 0)
	expect := func(f *file, way, want string) {
		t.Helper()
		if got := f.call(0, request{Op: "get", Way: way, B: 100}).Data; string(got) != want {
			t.Errorf("the way %s reads %q, want %q", way, got, want)
		}
	}
	mapper.call(0, request{Op: "write", Data: []byte("old")})
	mapper.call(0, request{Op: "store", Data: []byte("n")})
	expect(appender, "plain", "nld")
	mapper.call(0, request{Op: "unmap"})

	mapper.call(0, request{Op: "store", A: 1, Data: []byte("e")})
	appender.call(0, request{Op: "setfl"})
	appender.call(0, request{Op: "put", Way: "plain", A: 2, Data: []byte("w")})
	mapper.call(0, request{Op: "unmap"}) // the dirty page must not bring the old last byte back
	expect(appender, "plain", "new")
	expect(mapper, "mmap", "new")
}
