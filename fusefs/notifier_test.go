package fusefs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// cached lets the kernel keep what it is told for so long that nothing runs out in a test.
func cached(c *Config) { c.Cache = time.Hour }

func absent(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// With Config.Cache the kernel asks once, also for what is not there.
func TestKeepSavesRequests(t *testing.T) {
	m := mount(t, cached)
	m.sh(t, "mkdir -p a/b; echo x > a/b/f")
	look := func() {
		stat(t, filepath.Join(m.dir, "a/b/f"))
		if !absent(filepath.Join(m.dir, "a/b/none")) {
			t.Error("there is a file that nobody made")
		}
	}
	// The shell's RELEASE is asynchronous, so it can be counted after the shell has exited.
	eventually(t, "looking again takes no request", func() bool {
		before := m.requests()
		look()
		return m.requests() == before
	})
	// A listing brings the attributes along.
	const files = 300
	dir := ids.Ino(stat(t, filepath.Join(m.dir, "a")).Ino)
	for i := range files {
		m.store.as(fakeOther, ids.Namespace, namespace.Create{Parent: dir, Name: fmt.Sprint(i), Mode: unix.S_IFREG | 0o644}.Encode())
	}
	before := m.requests()
	m.sh(t, "test $(du -a a | wc -l) = 303")
	if n := m.requests() - before; n > files/5 {
		t.Errorf("looking at %d files takes %d requests", files, n)
	}
}

// U16: the kernel is told of everything that another node changes.
func TestKeptIsTakenBack(t *testing.T) {
	m := mount(t, cached)
	at := func(name string) string { return filepath.Join(m.dir, name) }
	m.sh(t, "mkdir d; echo x > f; echo y > g; echo z > h")
	root, ino := ids.RootIno, ids.Ino(stat(t, at("f")).Ino)
	fd, err := unix.Open(at("f"), unix.O_RDONLY, 0)
	must(t, err)
	defer unix.Close(fd)
	for _, c := range []struct {
		what string
		sub  ids.Subgroup
		op   interface{ Encode() []byte }
		data string
		seen func() bool
	}{
		{"chmod", ids.Namespace, namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o600}, "", func() bool { return stat(t, at("f")).Mode&0o777 == 0o600 }},
		{"write", m.store.DataShard(ino), objects.Write{Ino: ino}, "longer", func() bool { return stat(t, at("f")).Size == 6 }},
		{"write to an open file", m.store.DataShard(ino), objects.Write{Ino: ino}, "LONGER", func() bool {
			var b [6]byte
			_, err := unix.Pread(fd, b[:], 0)
			return err == nil && string(b[:]) == "LONGER"
		}},
		{"create", ids.Namespace, namespace.Create{Parent: root, Name: "new", Mode: unix.S_IFREG | 0o644}, "", func() bool { return !absent(at("new")) }},
		{"link", ids.Namespace, namespace.Link{Ino: ino, Parent: root, Name: "link"}, "", func() bool { return !absent(at("link")) && stat(t, at("f")).Nlink == 2 }},
		{"unlink", ids.Namespace, namespace.Unlink{Parent: root, Name: "g"}, "", func() bool { return absent(at("g")) }},
		{"rename over another", ids.Namespace, namespace.Rename{OldParent: root, OldName: "f", NewParent: root, NewName: "h"}, "", func() bool {
			return absent(at("f")) && ids.Ino(stat(t, at("h")).Ino) == ino
		}},
		{"rmdir", ids.Namespace, namespace.Rmdir{Parent: root, Name: "d"}, "", func() bool { return absent(at("d")) }},
	} {
		if c.seen() {
			t.Errorf("%s: seen before it was done", c.what)
		}
		m.store.as(fakeOther, c.sub, c.op.Encode(), []byte(c.data))
		eventually(t, "U16: "+c.what+" at another node is seen", c.seen)
	}
}

// U16: the kernel is told of what is new in a directory that it has only where it was before another node moved it, as the working
// directory of a program.
func TestMovedDirectoryIsTakenBack(t *testing.T) {
	nodes := newNodeTable()
	was := nodes.refDir(9, dentry{1, "before"})
	is := nodes.refDir(9, dentry{1, "after"})
	nodes.forget(uint64(is.id), 1)
	n := newNotifier(nodes, fakeSelf)
	told := make(chan uint64, 1)
	n.invalidateEntry = func(parent uint64, _ string, _ bool) { told <- parent }
	go n.run(t.Context())
	n.onApply(ids.Namespace, fakeOther, namespace.Create{Parent: 9, Name: "new", Mode: unix.S_IFREG | 0o644}.Encode())
	select {
	case id := <-told:
		if id != uint64(was.id) {
			t.Errorf("U16: the kernel was told of node %d, it has %d", id, was.id)
		}
	case <-time.After(10 * time.Second):
		t.Error("U16: the kernel was not told")
	}
}

// U16: whoever opens a file, or gets a lock of it, sees what was written before.
func TestKeptIsFreshWhenOpened(t *testing.T) {
	m := mount(t, cached, func(c *Config) { c.NoAtime = true }) // else the kernel would have to ask, so that reading is noted
	path := filepath.Join(m.dir, "f")
	write(t, path, "first ...")
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	ino := ids.Ino(stat0(t, f))
	m.store.OnApply(func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
		if sub == ids.Namespace {
			m.f.onNamespaceOp(op)
		} else if origin != fakeSelf {
			m.f.onRemoteDataOp(at, op)
		}
	}) // the notifier is late
	for i := range 300 {
		text := fmt.Sprintf("write %03d%s", i, strings.Repeat("+", i))
		eventually(t, "the kernel has the attributes", func() bool {
			before := m.requests()
			stat(t, path)
			return m.requests() == before
		})
		m.store.as(fakeOther, m.store.DataShard(ino), objects.Write{Ino: ino}.Encode(), []byte(text))
		if i%2 == 0 {
			if got := read(t, path); got != text {
				t.Fatalf("U16: opened after %q was written, read %q", text, got)
			}
			continue
		}
		must(t, unix.Flock(int(f.Fd()), unix.LOCK_EX))
		buf := make([]byte, len(text))
		if _, err := f.ReadAt(buf, 0); err != nil || string(buf) != text {
			t.Fatalf("U16: locked after %q was written, read %q, %v", text, buf, err)
		}
		must(t, unix.Flock(int(f.Fd()), unix.LOCK_UN))
	}
}

// Programs see no difference.
func TestPosixCached(t *testing.T) {
	m := mount(t, cached)
	m.client(t, "^TestClientPosix$")
}
