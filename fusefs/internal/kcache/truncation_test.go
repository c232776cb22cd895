package kcache

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// U41: a READ that has found the end of a file waits for a truncation, and then reads again. A drop of the
// file's pages does not wait for that READ, because the truncation may be waiting for the drop.
func TestHeldRead(t *testing.T) {
	k := newFakeKernel(t) // without a revalidator
	n := k.fileWith("old")
	h := k.open(n, unix.O_RDONLY)
	n.NoteSize(2 * int64(pageSize))
	var awaited []uint32
	k.pages.awaitProgress = func(thread uint32, _ time.Time) { awaited = append(awaited, thread) }
	end := n.BeginTruncation(7)
	length := make(chan int)
	go func() {
		got, _ := k.Read(k.store.Caller(t, 1), h, 0, make([]byte, pageSize), true)
		length <- got
	}()
	eventually(t, "the READ is held", func() bool { return k.Probe().HoldsRead(n) })
	k.invalidatePages = func(_ uint64, from int64) {
		if from == 0 {
			t.Error("the drop waits for the page of a held READ")
		}
	}
	k.pages.dropAroundRequests(t.Context(), n, writesAndHeldReads)
	k.appendRemotely(n)
	end()
	if got := <-length; got != len("old+new") || len(awaited) != 1 || awaited[0] != 7 {
		t.Errorf("the READ has %d bytes, after a wait for the threads %v", got, awaited)
	}
}
