package vfs

import (
	"sync/atomic"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A Placer chooses the data shards in which the namespace may create a regular file.
type Placer struct {
	store   Store
	singles *singleFiles
	// unread has, by thread, the latest file that was opened for reading and not read yet.
	unread [64]atomic.Pointer[unreadFile]
}

type unreadFile struct {
	thread uint32
	h      *Handle
}

// GroupOf returns the group that stores a file's contents.
func (p *Placer) GroupOf(ino ids.Ino) ids.Group {
	g, _ := p.store.Locate(p.store.DataShard(ino))
	return g
}

// ShardsNear returns the data shards in which a new file can share the data of src.
func (p *Placer) ShardsNear(src ids.Ino) namespace.ShardSet {
	var subs []ids.Subgroup
	want := p.GroupOf(src)
	for _, sub := range state.DataShards(p.store) {
		if g, _ := p.store.Locate(sub); g == want {
			subs = append(subs, sub)
		}
	}
	return namespace.NewShardSet(p.store.DataShards(), subs)
}

// noteSource records that a thread has opened a file, if the file may be the source of a copy; see
// shardsFor.
func (p *Placer) noteSource(thread uint32, h *Handle) {
	if !IsWritable(h.Flags) && h.Flags&OpenForExec == 0 {
		p.unread[int(thread)%len(p.unread)].Store(&unreadFile{thread, h})
	}
}

// shardsFor returns the data shards that are acceptable for a regular file that a thread creates.
//
// A copy can share data only within a group, but the new file's group is fixed before
// copy_file_range(2) names the source. So the mount guesses. cp opens its source and then creates
// the copy. A thread that has just opened a file, and has not read it, therefore gets the shards of
// that file's group, and isCopy is true.
func (p *Placer) shardsFor(ctx *state.Caller) (_ namespace.ShardSet, isCopy bool) {
	thread := ctx.Thread
	slot := &p.unread[int(thread)%len(p.unread)]
	last := slot.Load()
	if last != nil && last.thread == thread && slot.CompareAndSwap(last, nil) && !last.h.accessed.Load() {
		return p.ShardsNear(last.h.File.Ino), true
	}
	return namespace.NewShardSet(p.store.DataShards(), p.store.PreferredShards()), false
}

// singleShards returns the data shards for a file that is created outside of a burst: those of the
// namespace's group if the mount has a place there, and otherwise usual.
func (p *Placer) singleShards(usual namespace.ShardSet) namespace.ShardSet {
	shards := p.store.NamespaceShards()
	if len(shards) == 0 || !p.singles.add(-1) {
		return usual
	}
	return namespace.NewShardSet(p.store.DataShards(), shards)
}
