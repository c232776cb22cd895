package kcache

import (
	"fmt"
	"strings"
	"testing"
	"time"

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

// The kernel must ignore a size that overtakes an append, if a write through its cache may follow. It must still learn
// of a new mode.
func TestAttrsAfterAppend(t *testing.T) {
	for _, flags := range []uint32{unix.O_RDONLY, unix.O_WRONLY} {
		k := newFakeKernel(t)
		n := k.fileWith("old")
		k.open(n, flags)
		w := vfs.Write{Off: 3, Data: []byte("line"), Append: true}
		must(t, k.Write(k.store.Caller(t, 0), k.open(n, unix.O_WRONLY|unix.O_APPEND), w, false))
		shift := func(d time.Duration) {
			if at := n.file().eof.appendedAt.Load(); at != nil {
				*at = at.Add(d)
			}
		}
		shift(time.Hour) // however slow this test is
		_, err := k.Attr(k.store.Caller(t, 0), n, &namespace.Inode{Mode: unix.S_IFREG, Ctime: 1}, ForLookup)
		must(t, err)
		isIgnored := n.sentSize.Load() == unknownSize
		isAsked := n.file().remote.asked.Load() > 0
		if want := flags == unix.O_WRONLY; isIgnored != want || isAsked != want {
			t.Errorf("with the flags %#x, the reply is ignored: %v; a revalidation is due: %v", flags, isIgnored, isAsked)
		}
		shift(-2 * time.Hour)
		if n.mayZeroWrite() {
			t.Error("the replies are ignored long after the append")
		}
	}
}
