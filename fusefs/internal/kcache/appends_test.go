package kcache

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/namespace"
)

// U18: an append that bypasses the page cache survives the page-out of a stale page, and so do the
// stores to that page. GETATTR reports the new size only after the page has been invalidated.
func TestAppendSurvivesStalePageOut(t *testing.T) {
	k := newFakeKernel(t)
	n := k.fileWith("old ")
	mapped, appender := k.open(n, unix.O_RDWR), k.open(n, unix.O_WRONLY|unix.O_APPEND)
	write := func(h *Handle, off int64, text string) {
		w := vfs.Write{Off: off, Data: []byte(text), Append: h == appender, PageOut: h == mapped}
		must(t, k.Write(k.store.Caller(t, 0), h, w, false))
	}
	k.answerProbes("old new")
	var order []string
	asked := make(chan int64, 1)
	k.extendSize = func(size int64) { order = append(order, fmt.Sprint("length ", size)) }
	k.invalidatePages = func(_ uint64, from int64) {
		order = append(order, fmt.Sprint("forget from ", from))
		if len(order) == 1 { // the application reads the page again
			return
		}
		write(mapped, 0, "OLD \x00\x00\x00")
		eventually(t, "the writes are delivered", n.Idle)
		waits := make(chan struct{})
		callers := &state.Callers{Store: k.store, WillWait: func(uint64) { close(waits) }}
		go func() {
			a, _ := k.Attr(callers.New(t.Context(), nil, state.Origin{}), n, &namespace.Inode{Mode: unix.S_IFREG}, ForStat)
			asked <- a.Size
		}()
		select {
		case <-waits:
		case size := <-asked:
			t.Fatalf("U18: GETATTR reports the size %d before the invalidation", size)
		}
	}
	buf := make([]byte, 4096)
	_, err := k.Read(index.NewScope(t.Context()), mapped, 0, buf, true)
	must(t, err)
	write(appender, 4, "new")
	if got := strings.Join(order, ", "); got != "forget from 4, length 7, forget from 4" {
		t.Fatalf("U18: kernel notifications: %s", got)
	}
	if got := <-asked; got != 7 {
		t.Errorf("concurrent GETATTR: size = %d, want 7", got)
	}
	if length, err := k.Read(index.NewScope(t.Context()), mapped, 0, buf, true); err != nil ||
		string(buf[:length]) != "OLD new" {
		t.Errorf("U18: contents = %q, %v", buf[:length], err)
	}
	write(mapped, 0, "Old New")
	if length, err := k.Read(index.NewScope(t.Context()), mapped, 0, buf, true); err != nil ||
		string(buf[:length]) != "Old New" {
		t.Errorf("contents = %q, %v", buf[:length], err)
	}
	k.Release(mapped)
	order = nil
	write(appender, 7, "e") // drops the page that was read last
	order = nil
	write(appender, 8, "r")
	if len(order) > 0 {
		t.Errorf("unexpected notifications for a file that is neither mapped nor read: %v", order)
	}
}

// The kernel learns of remote growth through one revalidation, also if O_DIRECT was set after the open.
func TestGrowthBesideDirectWriter(t *testing.T) {
	k := newFakeKernel(t)
	n := k.fileWith("old")
	h := k.open(n, unix.O_WRONLY)
	must(t, k.Write(k.store.Caller(t, 0), h, vfs.Write{Data: []byte("new")}, true))
	k.pages.markStale(n.Ino)
	for range 3 {
		k.pages.beforeAttrReply(k.store.Caller(t, 0), n, &vfs.Attr{Size: 9}, false)
	}
	if got := n.file().remote.asked.Load(); got != 1 {
		t.Errorf("%d revalidations are asked for, want 1", got)
	}
	k.Release(h)
	if got := n.file().directWriters.Load(); got != 0 {
		t.Errorf("%d direct writers are left", got)
	}
}

// The kernel must ignore a size that overtakes a direct write, if a write through its cache may follow. It must still
// learn of a new mode, and must take the replies again once it has the size.
func TestAttrsAfterDirectWrite(t *testing.T) {
	for _, c := range []struct {
		other, writer uint32 // flags
		kernelHas     string
		isIgnored     bool
	}{
		{unix.O_WRONLY, unix.O_APPEND, "old", true},
		{unix.O_WRONLY, unix.O_DIRECT, "old", true},
		{unix.O_WRONLY, unix.O_APPEND, "old+new", false},
		{unix.O_RDONLY, unix.O_APPEND, "old", false},
	} {
		k := newFakeKernel(t)
		n := k.fileWith("old")
		k.open(n, c.other)
		w := vfs.Write{Off: 3, Data: []byte("+new"), Append: c.writer == unix.O_APPEND}
		must(t, k.Write(k.store.Caller(t, 0), k.open(n, unix.O_WRONLY|c.writer), w, c.writer == unix.O_DIRECT))
		k.answerProbes(c.kernelHas)
		_, err := k.Attr(k.store.Caller(t, 0), n, &namespace.Inode{Mode: unix.S_IFREG, Ctime: 1}, ForLookup)
		must(t, err)
		isIgnored := n.sentSize.Load() == unknownSize
		isAsked := n.file().remote.asked.Load() > 0
		if isIgnored != c.isIgnored || isAsked != c.isIgnored {
			t.Errorf("%+v: the reply is ignored: %v; a revalidation is due: %v", c, isIgnored, isAsked)
		}
		if c.kernelHas == "old+new" && n.file().eof.directEnd.Load() != nil {
			t.Errorf("%+v: the next reply will ask the kernel again", c)
		}
	}
}

// A reply does not ask the kernel about a direct write from before the file was last closed. Nor does it wait for a
// thread that could not open the file.
func TestNoNeedlessProbes(t *testing.T) {
	for _, byName := range []bool{false, true} {
		k := newFakeKernel(t)
		n := k.fileWith("old")
		k.pages.revalidator.byName.Store(byName)
		appender := k.open(n, unix.O_WRONLY|unix.O_APPEND)
		must(t, k.Write(k.store.Caller(t, 0), appender, vfs.Write{Off: 3, Data: []byte("+new"), Append: true}, false))
		if !byName {
			k.Release(appender)
			k.fs.Release(appender.Handle, func() {})
		}
		k.open(n, unix.O_WRONLY)
		k.answerProbes("old")
		_, err := k.Attr(k.store.Caller(t, 0), n, &namespace.Inode{Mode: unix.S_IFREG}, ForLookup)
		must(t, err)
		if !k.pages.revalidator.running.Load() {
			t.Errorf("by name: %v; the reply has asked the kernel", byName)
		}
	}
}

// answerProbes makes sizeRevalidator.kernelSize find a file with some contents, once.
func (k *fakeKernel) answerProbes(text string) {
	name := filepath.Join(k.t.TempDir(), "file")
	must(k.t, os.WriteFile(name, []byte(text), 0o600))
	f, err := os.Open(name)
	must(k.t, err)
	k.pages.revalidator.start()
	go func() {
		defer f.Close()
		select {
		case r := <-k.pages.revalidator.requests:
			k.pages.revalidator.running.Store(false)
			r.instead(int(f.Fd()))
			r.end(true)
		case <-k.t.Context().Done():
		}
	}()
}
