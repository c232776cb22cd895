package router

import (
	"sync/atomic"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Mark is a point in the sequence of a router's requests.
type Mark uint64

// freshness says how up to date the router's knowledge of one subgroup is.
type freshness struct {
	// read is the ID of the latest linearizable request that has been answered. The cache reflects
	// every operation that had completed before the router made that request.
	read atomic.Uint64
	// writing counts the operations of the foreground lane that may have taken effect without the router's knowledge.
	writing atomic.Int32
	// seen is the hlc.Timestamp for Router.Seen.
	seen atomic.Int64
}

// Seen returns the timestamp of the foreground lane's latest operation on a subgroup, or 0. It does
// not block.
//
// Every operation that the subgroup has yet to apply gets a later timestamp, or else the group has
// lost that operation and accepts no more from this router (RT5). Other timestamps lack this
// guarantee. Clock may come from a group that is ahead. And a group can lose a change that it has only
// reported, and use the change's timestamp again if its clocks were set back.
func (r *Router) Seen(sub ids.Subgroup) hlc.Timestamp { return hlc.Timestamp(r.fresh[sub].seen.Load()) }

// noteReadLocked records the response to a linearizable request. The caller holds Router.mu.
func (f *freshness) noteReadLocked(request uint64) { f.read.Store(max(f.read.Load(), request)) }

// Mark returns the present point, for HasReadSince.
func (r *Router) Mark() Mark {
	r.mu.Lock()
	defer r.mu.Unlock()
	return Mark(r.lastID)
}

// HasReadSince reports whether Applied is known to include every operation on a remote subgroup
// that had completed anywhere at a mark (RT8). It becomes true with the response to a ReadLatest, a
// Prefetch or a foreground operation on sub that began after the mark. HasReadSince does not block.
//
// For example, a lease only keeps other mounts from making further changes. A change from just
// before the grant may not have reached the cache yet. So the holder of a new lease takes a mark,
// and trusts the cache only once it has read since that mark.
func (r *Router) HasReadSince(sub ids.Subgroup, mark Mark) bool {
	return Mark(r.fresh[sub].read.Load()) > mark
}

// IsSettled reports whether Applied includes all that the foreground lane has done to a subgroup
// (RT8). It does not block.
//
// IsSettled is false while an operation is in flight. Another mount may see the operation before
// its result arrives here, and a later read of the cache would then return an older state than that
// mount has seen. IsSettled is also false between sessions, when the cache is invalid.
func (r *Router) IsSettled(sub ids.Subgroup) bool {
	return r.fresh[sub].writing.Load() == 0 && r.table.Load().conns[sub].cacheTag.Load() != 0 && r.ctx.Err() == nil
}
