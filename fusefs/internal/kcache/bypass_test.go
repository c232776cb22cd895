package kcache

import (
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/index"
)

// U39: a write past the cache follows the page-out of a stale page, and a concurrent fault gets the new bytes.
func TestWritePastMapping(t *testing.T) {
	k := newFakeKernel(t)
	n := k.fileWith("old")
	writer, mapped := k.open(n, unix.O_WRONLY|unix.O_APPEND), k.open(n, unix.O_RDWR)
	write := func(h *Handle, text string) {
		if err := k.Write(k.store.Caller(t, 0), h, vfs.Write{Data: []byte(text), PageOut: h == mapped}, false); err != nil {
			t.Error(err)
		}
	}
	fault := func(ctx index.Scope) string {
		buf := make([]byte, pageSize)
		length, err := k.Read(ctx, mapped, 0, buf, true)
		if err != nil {
			t.Error(err)
		}
		return string(buf[:length])
	}
	drops := 0
	k.invalidatePages = func(uint64, int64) { drops++ }
	write(writer, "old old")
	if drops > 0 {
		t.Error("a write has dropped pages that nobody has read")
	}

	fault(index.NewScope(t.Context()))
	faulted := make(chan string, 1)
	var once sync.Once
	k.invalidatePages = func(uint64, int64) {
		once.Do(func() {
			write(mapped, "old OLD")
			reads := n.file().remote.locked.count()
			go func() { faulted <- fault(k.store.Caller(t, 0)) }()
			eventually(t, "the READ begins", func() bool {
				return n.file().remote.locked.count() > reads && n.file().bypass.pageRead.Load()
			})
		})
	}
	write(writer, "new")
	once.Do(func() { t.Fatal("the write has dropped no pages") })
	if got := <-faulted; got != "new OLD" {
		t.Errorf("the concurrent fault has read %q", got)
	}
}
