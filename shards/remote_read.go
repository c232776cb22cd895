package shards

import (
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

const (
	readTimeout            = time.Second            // until the next source is tried
	readRetryDelay         = 250 * time.Millisecond // between early passes over the sources
	readGiveUpAfter        = 5 * time.Second        // then a read fails if all replicas deny having the data
	blockedWarningInterval = time.Minute
)

// remoteReader reads data that other nodes store, in chunks that it verifies against the local
// checksums. It tries the sources in turn. A read waits until every replica has denied having the
// data (G9), just as other calls wait for the absent nodes that they need.
type remoteReader struct {
	*env
	log      readLog
	copies   copyIndex
	locator  *locator
	repairer *repairer

	cache    chunkCache
	pending  []*chunkRead
	lastID   uint64
	warnedAt time.Duration // last warning about blocked reads, by Config.Monotonic
}

// chunkRead is the read of one chunk.
type chunkRead struct {
	future
	data []byte // the result

	key       chunkKey
	meta      record.Record // local metadata, with the checksums
	sub       ids.Subgroup
	off, size int

	id        uint64        // ID of the outstanding request
	peer      ids.NodeID    // target of the outstanding request; 0 between passes
	askedAt   time.Duration // by Config.Monotonic
	waited    time.Duration // total wait, excluding pauses of this node
	tried     int           // sources asked in this pass
	denied    []ids.NodeID  // sources that lacked the data in this pass
	followers []*chunkRead  // concurrent reads of the same chunk
}

// prune drops abandoned followers and reports whether all callers have given up.
func (c *chunkRead) prune() (unwanted bool) {
	c.followers = slices.DeleteFunc(c.followers, func(f *chunkRead) bool { return f.abandoned.Load() })
	return len(c.followers) == 0 && c.abandoned.Load()
}

// readChunks starts reading the chunks that cover a byte range. Any goroutine may call it.
func (r *remoteReader) readChunks(lsn versionlog.LSN, off, size int) (chunks []*chunkRead, err error) {
	meta, err := r.log.Metadata(lsn)
	if err != nil {
		return nil, err
	}
	h := meta.Header()
	for i := off / chunkBytes; i*chunkBytes < off+size; i++ {
		key := chunkKey{h.Version, i}
		c := &chunkRead{
			future: newFuture(), data: r.cache.get(key), key: key, meta: meta, sub: h.Subgroup,
			off: i * chunkBytes, size: min(chunkBytes, meta.DataLen()-i*chunkBytes),
		}
		chunks = append(chunks, c)
		if c.data != nil {
			c.finish(nil)
		} else {
			r.post(func() { r.start(c) })
		}
	}
	return chunks, nil
}

func (r *remoteReader) start(c *chunkRead) {
	for _, leader := range r.pending {
		if leader.key == c.key {
			leader.followers = append(leader.followers, c)
			return
		}
	}
	r.pending = append(r.pending, c)
	r.askNext(c)
}

// askNext asks the next source. After the last one it fails the read, or leaves it to a later tick
// to start another pass.
func (r *remoteReader) askNext(c *chunkRead) {
	c.askedAt, c.peer = r.cfg.Monotonic(), 0
	switch sources := r.locator.sources(c.sub); {
	case c.tried < len(sources):
		r.lastID++
		c.id, c.peer = r.lastID, sources[c.tried]
		c.tried++
		r.send(c.peer, wire.ReadReq{ID: c.id, Version: c.key.version, Off: uint32(c.off), Len: uint32(c.size)})
	case c.waited > readGiveUpAfter && r.locator.allDenied(c.sub, c.denied):
		replicas := r.locator.current.Replicas(c.sub)
		r.logger.Error("data is lost on all replicas; failing the read", "version", c.key.version, "replicas", replicas)
		r.finish(c, nil, errs.New(errs.IO, "read version %v: data is lost on %s", c.key.version, ids.Names(replicas)))
	default:
		c.tried, c.denied = 0, nil
	}
}

func (r *remoteReader) onResponse(from ids.NodeID, m wire.ReadResp) error {
	i := slices.IndexFunc(r.pending, func(c *chunkRead) bool { return c.id == m.ID && c.peer == from })
	if i < 0 {
		return nil // a late response
	}
	switch c := r.pending[i]; {
	case m.Status == wire.ReadReclaimed: // the reader's timestamp is no longer retained
		r.finish(c, nil, reclaimedError(c.key.version))
	case m.Status == wire.ReadFound && len(m.Data) == c.size && c.meta.VerifyPart(c.off, m.Data):
		r.cache.put(c.key, m.Data)
		r.finish(c, m.Data, nil)
	default:
		c.denied = append(c.denied, from)
		r.askNext(c)
		if len(m.Data) > 0 {
			return errs.New(errs.Corrupt, "read version %v: checksum mismatch", c.key.version)
		}
	}
	return nil
}

func reclaimedError(v ids.Version) error {
	return errs.New(errs.Stale, "read version %v: data was garbage-collected", v)
}

func (r *remoteReader) finish(c *chunkRead, data []byte, err error) {
	r.pending = remove(r.pending, c)
	for _, read := range append(c.followers, c) {
		read.data = data
		read.finish(err)
	}
}

func (r *remoteReader) tick(elapsed time.Duration) {
	now := r.cfg.Monotonic()
	r.pending = slices.DeleteFunc(r.pending, (*chunkRead).prune)
	for _, c := range slices.Clone(r.pending) {
		timeout := readTimeout
		if c.peer == 0 && c.waited < readGiveUpAfter {
			timeout = readRetryDelay
		}
		c.waited += elapsed
		switch {
		case r.cfg.softExpired(c.waited, readGiveUpAfter):
			replicas := ids.Names(r.locator.current.Replicas(c.sub))
			r.finish(c, nil, errs.New(errs.IO, "read version %v: no response from %s", c.key.version, replicas))
		case now-c.askedAt >= timeout:
			r.askNext(c)
		}
	}
}

// onPeerUp restarts the reads that are between passes, since the new peer may have their data.
func (r *remoteReader) onPeerUp() { r.redirect(0) }

func (r *remoteReader) onPeerDown(p ids.NodeID) { r.redirect(p) }

// redirect moves the reads that are waiting for peer on to their next source.
func (r *remoteReader) redirect(peer ids.NodeID) {
	for _, c := range slices.Clone(r.pending) {
		if c.peer == peer {
			r.askNext(c)
		}
	}
}

// awaited returns the disconnected replicas for which reads or repairs have long been waiting.
func (r *remoteReader) awaited() []ids.NodeID {
	blocked := map[ids.Subgroup]bool{}
	for _, c := range r.pending {
		if c.waited > readGiveUpAfter {
			blocked[c.sub] = true
		}
	}
	for _, job := range r.repairer.pending {
		if job.waited > readGiveUpAfter {
			blocked[job.sub] = true
		}
	}
	absent := map[ids.NodeID]bool{}
	for sub := range blocked {
		for _, p := range r.locator.current.Replicas(sub) {
			absent[p] = true
		}
	}
	for _, p := range r.connected() {
		delete(absent, p)
	}
	return slices.Sorted(maps.Keys(absent))
}

// warnIfBlocked periodically logs the absent nodes that reads are waiting for.
func (r *remoteReader) warnIfBlocked(now time.Duration) {
	if len(r.pending)+len(r.repairer.pending) == 0 || r.warnedAt > 0 && now-r.warnedAt < blockedWarningInterval {
		return
	}
	if absent := r.awaited(); len(absent) > 0 {
		r.warnedAt = now
		r.logger.Warn("reads wait for data whose replicas are unreachable", "nodes", absent)
	}
}
