package kcache

import (
	"container/list"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
)

// The kernel writes out whole pages. If two nodes change different records of one mapped page,
// each under its own lock, either page would undo the other node's change. So for a file that other
// nodes write too, the mount keeps a twin of each page, a copy of what it last exchanged with the
// kernel, and submits only the bytes that differ from the twin (U25). This is the multiple-writer
// protocol of TreadMarks (Keleher et al., USENIX Winter 1994).

const maxTwinBytes = 32 << 20 // for all files

var pageSize = os.Getpagesize()

// twins is an LRU cache of the twins of tracked files. The zero value is empty.
type twins struct {
	tracked atomic.Int32 // len(files), so that the common case takes no lock

	mu    sync.Mutex
	files map[ids.Ino]map[int64]*list.Element // by the offset of the page
	lru   list.List                           // of *twin, oldest first
}

type twin struct {
	ino  ids.Ino
	off  int64
	data []byte // pageSize bytes
}

func (t *twins) track(ino ids.Ino) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.files == nil {
		t.files = map[ids.Ino]map[int64]*list.Element{}
	}
	if t.files[ino] == nil {
		t.files[ino] = map[int64]*list.Element{}
		t.tracked.Add(1)
	}
}

func (t *twins) untrack(ino ids.Ino) {
	t.with(ino, func(pages map[int64]*list.Element) {
		for _, e := range pages {
			t.lru.Remove(e)
		}
		delete(t.files, ino)
		t.tracked.Add(-1)
	})
}

func (t *twins) tracks(ino ids.Ino) (ok bool) {
	t.with(ino, func(map[int64]*list.Element) { ok = true })
	return ok
}

// with calls do with t.mu held, if the file is tracked.
func (t *twins) with(ino ids.Ino, do func(pages map[int64]*list.Element)) {
	if t.tracked.Load() == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if pages := t.files[ino]; pages != nil {
		do(pages)
	}
}

func (t *twins) removeLocked(e *list.Element) *twin {
	old := t.lru.Remove(e).(*twin)
	delete(t.files[old.ino], old.off)
	return old
}

// set records that the kernel's pages hold data from the page boundary off on, and zeros in the
// rest of the last page.
func (t *twins) set(ino ids.Ino, off int64, data []byte) {
	t.with(ino, func(pages map[int64]*list.Element) {
		for page := range slices.Chunk(data, pageSize) {
			var buf []byte
			switch {
			case pages[off] != nil:
				buf = t.removeLocked(pages[off]).data
			case t.lru.Len()*pageSize >= maxTwinBytes:
				buf = t.removeLocked(t.lru.Front()).data
			default:
				buf = make([]byte, pageSize)
			}
			clear(buf[copy(buf, page):])
			pages[off] = t.lru.PushBack(&twin{ino, off, buf})
			off += int64(pageSize)
		}
	})
}

// get copies the twin of the page at off to buf, and reports whether there is one.
func (t *twins) get(ino ids.Ino, off int64, buf []byte) (ok bool) {
	t.with(ino, func(pages map[int64]*list.Element) {
		if ok = pages[off] != nil; ok {
			copy(buf, pages[off].Value.(*twin).data)
		}
	})
	return ok
}

// applyWrite applies a write(2) to the twins, as the kernel does to its pages.
func (t *twins) applyWrite(ino ids.Ino, at int64, data []byte, direct bool) {
	t.with(ino, func(pages map[int64]*list.Element) {
		for off := at - at%int64(pageSize); off-at < int64(len(data)); off += int64(pageSize) {
			switch e := pages[off]; {
			case e == nil:
			case direct:
				t.removeLocked(e)
			default:
				copy(e.Value.(*twin).data[max(at-off, 0):], data[max(off-at, 0):])
			}
		}
	})
}

// drop discards the twins of the pages that end after offset from.
func (t *twins) drop(ino ids.Ino, from int64) {
	t.with(ino, func(pages map[int64]*list.Element) {
		for off, e := range pages {
			if off > from-int64(pageSize) {
				t.removeLocked(e)
			}
		}
	})
}

// onApply discards the twins of the pages that the kernel changes without a READ or WRITE, as it
// does for a truncation. If a program then stored the old value of a byte again, a stale twin would
// hide that store.
func (t *twins) onApply(sub ids.Subgroup, op []byte) {
	if sub == ids.Namespace || t.tracked.Load() == 0 {
		return
	}
	decoded, _ := contents.Decode(op)
	switch o := decoded.(type) {
	case contents.Truncate:
		t.drop(o.Ino, o.Size)
	case contents.PunchHole:
		t.drop(o.Ino, o.Off)
	case contents.ZeroRange:
		t.drop(o.Ino, o.Off)
	case contents.Clone:
		t.drop(o.Dst, o.DstOff)
	}
}
