package kcache

import (
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
)

// watchedFile records the page cache notifications for inode 9.
type watchedFile struct {
	*fakeKernel
	n             *Inode
	invalidations int
	size          int64    // largest size notified
	order         []string // notifications in order of arrival
}

func watchFile(t *testing.T) *watchedFile {
	l := &watchedFile{fakeKernel: newFakeKernel(t)}
	l.n = l.lookup(9)
	l.invalidatePages = func(node uint64, _ int64) {
		l.invalidations++
		if node != 9 {
			t.Errorf("U2: invalidated the wrong inode %d", node)
		}
		l.order = append(l.order, "forget")
	}
	l.extendSize = func(size int64) {
		l.size = max(l.size, size)
		l.order = append(l.order, "lengthen")
	}
	return l
}

// getattr simulates a GETATTR reply and returns the number of invalidations that it triggered.
func (l *watchedFile) getattr(size int64, reads bool) (invalidations int) {
	l.invalidations = 0
	l.pages.beforeAttrReply(l.store.Caller(l.t, 0), l.n, &vfs.Attr{Size: size}, reads)
	return l.invalidations
}

// runDue runs the background invalidations that are due at when, and returns their number.
func (l *watchedFile) runDue(when time.Time) (invalidations int) {
	due, next := l.pages.due(when)
	if l.pages.count.Load() > 0 && len(due) == 0 && next <= 0 {
		l.t.Error("U2: stale files remain, but no invalidation is scheduled")
	}
	l.invalidations = 0
	for range due {
		l.pages.invalidateIfStale(l.t.Context(), l.n)
	}
	return l.invalidations
}

// U2: a remote change invalidates the page cache after a delay, unless a GETATTR has done so first.
func TestDelayedInvalidation(t *testing.T) {
	l := watchFile(t)
	start := time.Now()
	later := start.Add(time.Hour)
	l.pages.markStale(8) // unknown to the kernel
	l.pages.markStale(9)
	if l.runDue(start) != 0 {
		t.Error("U2: invalidated without delay")
	}
	l.pages.markStale(9)
	if l.runDue(later) != 1 || l.runDue(later) != 0 {
		t.Error("U2: want exactly one invalidation")
	}
	l.pages.markStale(9)
	l.getattr(0, true)
	if l.runDue(later) != 0 || l.pages.count.Load() > 0 {
		t.Error("U2: invalidation still pending after GETATTR")
	}
}

// U2: the first GETATTR for a read after a remote change invalidates the page cache before it
// replies.
func TestGetattrInvalidatesPages(t *testing.T) {
	l := watchFile(t)
	if l.getattr(0, true) != 0 {
		t.Error("U2: invalidated an unchanged file")
	}
	l.pages.markStale(9)
	if l.getattr(0, false) != 0 {
		t.Error("U2: invalidated for a caller that is not reading")
	}
	if l.getattr(0, true) != 1 || l.getattr(0, true) != 0 {
		t.Error("U2: want exactly one invalidation")
	}
	l.pages.markStale(9)
	invalidate := l.invalidatePages
	l.invalidatePages = func(node uint64, from int64) {
		l.pages.markStale(9)
		invalidate(node, from)
	}
	l.getattr(0, true)
	l.invalidatePages = invalidate
	if l.getattr(0, true) != 1 {
		t.Error("U2: lost a change that arrived during an invalidation")
	}
}

// U2: a change that arrives during a background invalidation triggers another one.
func TestChangeDuringInvalidation(t *testing.T) {
	k := newFakeKernel(t)
	g := k.pages
	k.lookup(9)
	var invalidations atomic.Int32
	k.invalidatePages = func(uint64, int64) {
		if invalidations.Add(1) == 1 {
			g.markStale(9)
		}
	}
	go g.run(t.Context())
	g.markStale(9)
	eventually(t, "the second invalidation completes", func() bool {
		return invalidations.Load() == 2 && g.count.Load() == 0
	})
}

// U2: the kernel is notified when a file grows, including after a stale reply may have lowered its
// cached size. Pages are invalidated before the size is extended.
func TestInvalidationExtendsSize(t *testing.T) {
	l := watchFile(t)
	sub := l.store.DataShard(9)
	grow := func(text string) {
		l.store.MustFrom(vfstest.Other, sub, contents.Append{Ino: 9}.Encode(), []byte(text))
		l.pages.markStale(9)
		l.order = nil
		l.getattr(0, true)
	}
	grow("0123456789")
	if l.size != 10 {
		t.Errorf("U2: notified size = %d, want 10", l.size)
	}
	l.size = 0
	l.n.minSize.Store(10)
	l.pages.markStale(9)
	l.getattr(10, true)
	if l.size != 0 {
		t.Error("U2: redundant size notification")
	}
	l.getattr(7, false) // a stale reply, which the kernel may accept
	l.pages.markStale(9)
	l.getattr(10, true)
	if l.size != 10 {
		t.Errorf("U2: notified size after a stale reply = %d, want 10", l.size)
	}
	grow("more")
	if got := l.order; len(got) != 2 || got[0] != "forget" || got[1] != "lengthen" {
		t.Errorf("U2: notifications = %v", got)
	}
}

// U2: a page that the kernel reads just after an invalidation ends where the file then does. A size that
// includes a later append would make the kernel return zeros for it.
func TestSizeNeverExceedsPages(t *testing.T) {
	l := watchFile(t)
	grow := func(text string) {
		l.store.MustFrom(vfstest.Other, l.store.DataShard(9), contents.Append{Ino: 9}.Encode(), []byte(text))
	}
	grow("read")
	l.pages.markStale(9)
	l.invalidatePages = func(uint64, int64) { grow(" and unread") }
	if l.getattr(0, true); l.size != 4 {
		t.Errorf("U2: notified size = %d, want 4", l.size)
	}
}

// U2: a local truncation that overlaps an extension leaves the kernel with the smaller size.
func TestTruncationDuringExtension(t *testing.T) {
	k := newFakeKernel(t)
	n := k.fileWith("text")
	k.extendSize = func(int64) {
		n.NoteSize(1)
	}
	if k.pages.invalidateNow(t.Context(), n); n.minSize.Load() != 1 {
		t.Errorf("the mount believes that the kernel has a size of %d", n.minSize.Load())
	}
}

// U6: a request gives up its reader before it waits for the kernel, and only then.
func TestInvalidationAnnouncesItsWait(t *testing.T) {
	l, waits := watchFile(t), 0
	callers := &state.Callers{Store: l.store, WillWait: func(uint64) { waits++ }}
	l.invalidatePages = func(uint64, int64) {
		if waits != 1 {
			t.Error("a reader waits for the kernel")
		}
	}
	for want := range 2 {
		l.pages.beforeAttrReply(callers.New(t.Context(), nil, state.Origin{}), l.n, new(vfs.Attr), true)
		if waits != want {
			t.Errorf("%d waits, want %d", waits, want)
		}
		l.pages.markStale(9)
	}
}
