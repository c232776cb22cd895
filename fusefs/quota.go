package fusefs

import (
	"context"
	"math"
	"sync"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// A quota limits files when they are made, which the namespace sees to, and bytes when they are written, which is done here: an
// answer to write(2) must not wait for the others, and the data shards do not know of each other. So each node looks now and then how
// much room there is, and takes a small share of it for what it writes until the next look. A write that is more than that share
// waits for those before it, and is compared with what is really there. What others write at the same moment may go beyond the
// limit.

const (
	quotaShareTTL       = 100 * time.Millisecond // for how long a share of the room may be used
	quotaShareDivisor   = 8                      // part of the room that all nodes together may use meanwhile
	minQuotaShare       = 64 << 10               // bytes; a smaller share is none
	reclaimPollInterval = 20 * time.Millisecond  // between looks for room that removed files leave
	reclaimTimeout      = 5 * time.Second        // for how long that is waited for
	reclaimBackoff      = 10 * time.Second       // for how long it is not, after that was in vain: somebody has removed files open
)

// quotas remembers what may be written.
type quotaEnforcer struct {
	mu       sync.Mutex
	shares   map[ids.Quota]share
	timedOut map[ids.Quota]time.Time // when room was last waited for in vain
	flows    map[ids.Quota]flow
}

// flow tracks the writes that this node has admitted and that the shards may not count yet. All
// fields are running totals of bytes, with admitted >= submitted >= applied.
type flow struct{ admitted, submitted, applied int64 }

type share struct {
	bytes int64
	until time.Time
}

// take uses a part of the share, if it is enough. The caller must then call submitted.
func (limits *quotaEnforcer) take(id ids.Quota, bytes int64) bool {
	limits.mu.Lock()
	defer limits.mu.Unlock()
	s := limits.shares[id]
	if s.bytes < bytes || time.Now().After(s.until) {
		return false
	}
	s.bytes -= bytes
	limits.shares[id] = s
	fl := limits.flows[id]
	fl.admitted += bytes
	limits.flows[id] = fl
	return true
}

// update changes the flow of a quota atomically.
func (limits *quotaEnforcer) update(id ids.Quota, fn func(*flow)) {
	limits.mu.Lock()
	defer limits.mu.Unlock()
	fl := limits.flows[id]
	fn(&fl)
	limits.flows[id] = fl
}

// submitted records that admitted bytes were submitted, or never will be.
func (limits *quotaEnforcer) submitted(id ids.Quota, bytes int64) {
	if id != 0 {
		limits.update(id, func(fl *flow) { fl.submitted += bytes })
	}
}

func (limits *quotaEnforcer) flow(id ids.Quota) flow {
	limits.mu.Lock()
	defer limits.mu.Unlock()
	return limits.flows[id]
}

// give replaces the share.
func (limits *quotaEnforcer) setShare(id ids.Quota, bytes int64) {
	limits.mu.Lock()
	defer limits.mu.Unlock()
	limits.shares[id] = share{bytes, time.Now().Add(quotaShareTTL)}
}

// hopeless says whether room was waited for in vain lately.
func (limits *quotaEnforcer) inBackoff(id ids.Quota) bool {
	limits.mu.Lock()
	defer limits.mu.Unlock()
	return time.Since(limits.timedOut[id]) < reclaimBackoff
}

func (limits *quotaEnforcer) startBackoff(id ids.Quota) {
	limits.mu.Lock()
	defer limits.mu.Unlock()
	limits.timedOut[id] = time.Now()
}

// forget is for when limits change.
func (limits *quotaEnforcer) reset() {
	limits.mu.Lock()
	defer limits.mu.Unlock()
	limits.shares, limits.timedOut = map[ids.Quota]share{}, map[ids.Quota]time.Time{}
	if limits.flows == nil {
		limits.flows = map[ids.Quota]flow{}
	}
}

// charged returns how many bytes count for a quota, in all shards.
func (f *filesystem) charged(id ids.Quota) (bytes uint64) {
	for sub := range f.store.DataShards() {
		bytes += uint64(objects.Charged(f.store.Applied(ids.Subgroup(sub+1)), id))
	}
	return bytes
}

// afford calls submit if the quota of a file has room for so many bytes in a range of it. Bytes that
// the range already has need no room.
func (f *filesystem) checkQuota(ctx context.Context, n *node, bytes, off, length int64, submit func() error) (err error) {
	id := ids.Quota(n.quota.Load())
	if id != 0 && !f.quotas.take(id, bytes) {
		if bytes, err = f.admit(ctx, n, id, bytes, off, length); err != nil {
			return err
		}
	}
	defer f.quotas.submitted(id, bytes)
	return submit()
}

// admit is the slow path of afford. It returns how many bytes it added to the quota's flow.
func (f *filesystem) admit(ctx context.Context, n *node, id ids.Quota, bytes, off, length int64) (int64, error) {
	limits, ok := namespace.GetQuota(f.store.Applied(ids.Namespace), id)
	if !ok || limits.Bytes == 0 {
		f.quotas.setShare(id, math.MaxInt64)
		return 0, nil
	}
	available := func() int64 { return int64(limits.Bytes - min(limits.Bytes, f.charged(id))) }
	fl := f.quotas.flow(id)
	if left, parts := available(), quotaShareDivisor*int64(len(f.store.Members())+1); left/parts >= max(minQuotaShare, bytes) {
		if fl.admitted-fl.applied > left/2 {
			if err := f.drain(ctx, id); err != nil {
				return 0, err
			}
		} else if f.quotas.setShare(id, left/parts); f.quotas.take(id, bytes) {
			return bytes, nil
		}
	}
	r, err := f.contents(ctx, n)
	if err != nil {
		return 0, err
	}
	objects.Map(r, n.ino, off, length, func(p objects.Piece) bool {
		if !p.Hole {
			bytes -= p.Len
		}
		return true
	})
	if bytes <= 0 {
		return 0, nil
	}
	f.quotas.setShare(id, 0) // the share did not allow for this write
	for fits := func() bool { return bytes <= available() }; ; {
		applied := f.quotas.flow(id).applied // read first: room then reflects at least these
		left := available()
		f.quotas.update(id, func(fl *flow) {
			if ok = bytes <= left-(fl.admitted-applied); ok {
				fl.admitted += bytes
			}
		})
		switch {
		case ok:
			return bytes, nil
		case bytes <= left:
			if err := f.drain(ctx, id); err != nil {
				return 0, err
			}
		case f.quotas.inBackoff(id) || !f.awaitReclaim(ctx, id, fits):
			return 0, errs.New(errs.OverQuota, "the quota of directory %d is used up", limits.Dir)
		}
	}
}

// drain waits until the shards count all writes that this node has submitted for a quota.
func (f *filesystem) drain(ctx context.Context, id ids.Quota) error {
	submitted := f.quotas.flow(id).submitted
	if _, err := f.do(ctx, ids.Namespace, namespace.Nothing()); err != nil {
		return err
	}
	f.quotas.update(id, func(fl *flow) { fl.applied = max(fl.applied, submitted) })
	return nil
}

// affordCopy is afford for the bytes that are copied from another file.
func (f *filesystem) checkCopyQuota(ctx context.Context, src, dst *node, op *objects.Clone, submit func() error) error {
	if op.Quota == 0 {
		return submit()
	}
	r, err := f.contents(ctx, src)
	if err != nil {
		return err
	}
	var bytes int64
	length := objects.Map(r, op.Src, op.SrcOff, op.Len, func(p objects.Piece) bool {
		if !p.Hole {
			bytes += p.Len
		}
		return true
	})
	return f.checkQuota(ctx, dst, bytes, op.DstOff, length, submit)
}

// awaitRoom waits for room if files were removed that still count, and says whether there is some: a program that has removed a file
// takes its room to be free.
func (f *filesystem) awaitReclaim(ctx context.Context, id ids.Quota, fits func() bool) (available bool) {
	tick := time.NewTicker(reclaimPollInterval)
	defer tick.Stop()
	began := time.Now()
	err := waitKillable(ctx, func(ctx context.Context) error {
		for f.hasReclaimable(id) {
			if time.Since(began) > reclaimTimeout {
				f.quotas.startBackoff(id)
				return nil
			}
			select {
			case <-ctx.Done():
				return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for room")
			case <-tick.C:
			}
			if available = fits(); available {
				return nil
			}
		}
		available = fits() // what has left may have made some
		return nil
	})
	return err == nil && available
}

// leaving says whether there are removed files that count for a quota, and are not open here.
func (f *filesystem) hasReclaimable(id ids.Quota) (found bool) {
	names := f.store.Applied(ids.Namespace)
	namespace.Orphans(names, 0, func(ino ids.Ino, _ namespace.Orphan) bool {
		a, _ := objects.Stat(f.store.Applied(f.store.DataShard(ino)), ino)
		n := f.nodes.findLive(ino)
		found = a.Quota == id && a.Bytes > 0 && (n == nil || !f.nodes.isOpen(n))
		return !found
	})
	return found
}

// limit narrows what statfs(2) shows to what the quota of an inode leaves.
func (f *filesystem) capSpace(id uint64, space *Space) {
	n := f.nodes.find(id)
	if n == nil || !n.live() {
		return
	}
	names := f.store.Applied(ids.Namespace)
	inode, err := namespace.Stat(names, n.ino)
	if err != nil {
		return
	}
	limits, _ := namespace.GetQuota(names, inode.Quota)
	if limits.Bytes > 0 {
		space.TotalBytes, space.FreeBytes = capToLimit(limits.Bytes, f.charged(inode.Quota), space.FreeBytes)
	}
	if limits.Files > 0 {
		space.Files, space.FreeFiles = capToLimit(limits.Files, limits.Used, space.FreeFiles)
	}
}

// narrow returns a limit as the total, and what is free below it.
func capToLimit(limit, used, free uint64) (uint64, uint64) {
	return limit, min(free, limit-min(limit, used))
}
