package fusefs

import (
	"context"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
)

// pageMerger submits written-back pages of files that other nodes also write. It compares each page
// with its twin, so that concurrent changes to different bytes all survive (U25).
type pageMerger struct {
	store      vfs.Store
	reads      *stateReader
	ops        *submitter
	pages      *pageInvalidator
	twins      *twins
	markShared func(*node) // starts keeping twins of a file that may be mapped
	standalone bool        // Config.Standalone
}

// mayBeShared reports whether written-back pages of a file must go through submitPages.
func (m *pageMerger) mayBeShared(n *node) bool {
	return !m.standalone && n.file().lockOwners.used.Load() || m.twins.tracks(n.ino)
}

// submitPages submits pages that the kernel writes back: whole if no other node can be changing
// them, and otherwise only the bytes that were changed here.
func (m *pageMerger) submitPages(ctx context.Context, w fileWrite, whole func() error) error {
	n := w.h.n
	r, err := m.reads.Newest(ctx)
	if err != nil {
		return err
	}
	locks, err := m.reads.Locks(ctx, r, n.ino)
	if err != nil {
		return err
	}
	exclusive := false
	for _, l := range locks {
		if l.Owner.Node != m.store.Self() {
			m.markShared(n)
		} else if l.Exclusive && l.Start <= uint64(w.off) && l.End >= uint64(w.off)+uint64(len(w.data)-1) {
			exclusive = true
		}
	}
	// After a write has failed, a twin may hold bytes that the file does not.
	if exclusive || !m.twins.tracks(n.ino) || n.file().writes.everFailed() {
		err = whole()
	} else {
		err = m.submitDiff(ctx, w)
	}
	if err == nil {
		m.twins.set(n.ino, w.off, w.data)
	}
	return err
}

func (m *pageMerger) submitDiff(ctx context.Context, w fileWrite) error {
	n, off, base := w.h.n, w.off, make([]byte, len(w.data))
	for page := range slices.Chunk(base, pageSize) {
		if !m.twins.get(n.ino, off, page) {
			if err := m.rebuildTwin(ctx, n, off, page); err != nil {
				return err
			}
		}
		off += int64(pageSize)
	}
	for parts := range slices.Chunk(diff(w.off, base, w.data), maxDiffParts) {
		var data []byte
		for _, p := range parts {
			data = append(data, w.data[p.Off-w.off:][:p.Len]...)
		}
		op := w.h.addToRun(contents.WriteMany{Ino: n.ino, Parts: parts, Quota: w.quota}.Encode())
		call, err := m.ops.submit(ctx, m.store.DataShard(n.ino), op, data)
		if err != nil {
			w.h.withdraw(op)
			return err
		}
		m.pages.trackWrite(w, call)
	}
	return nil
}

// rebuildTwin fills page with the contents at off without the remote changes that the kernel has
// yet to see. If their time is unknown it uses the current contents, which amounts to writing the
// whole page.
func (m *pageMerger) rebuildTwin(ctx context.Context, n *node, off int64, page []byte) error {
	r, err := m.reads.contents(ctx, n)
	if err != nil {
		return err
	}
	sub := m.store.DataShard(n.ino)
	if _, err := m.reads.Latest(ctx, sub); err != nil { // after this, every change in r has its stale mark
		return err
	}
	if s, _ := m.pages.findMark(n.ino); s.since != 0 && m.store.Retained().Has(s.since-1) {
		r = m.store.Before(sub, s.since)
	}
	_, err = m.reads.ReadFile(ctx, r, n.ino, off, page)
	return err
}

// diff returns the ranges in which data differs from base. Both start at file offset off.
func diff(off int64, base, data []byte) (parts []contents.Part) {
	for i := 0; i < len(data); i++ {
		start := i
		for i < len(data) && data[i] != base[i] {
			i++
		}
		if i > start {
			parts = append(parts, contents.Part{Off: off + int64(start), Len: int64(i - start)})
		}
	}
	return parts
}
