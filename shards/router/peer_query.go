package router

import (
	"context"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/shards/group"
)

// peerQueryTimeout is how long queryPeers waits for each peer.
const peerQueryTimeout = 30 * time.Second

// queryPeers runs a verbQuery on the other replicas of a group, after the query has found the local
// replica corrupt. Reads thus succeed while the local replica is being rebuilt. damage is the local
// error, which queryPeers returns if no peer can answer.
func (r *Router) queryPeers(ctx context.Context, replica *group.Replica, q request, damage error) ([]byte, error) {
	q.group = replica.ID
	for _, node := range replica.Engine.Members() {
		if node == r.cfg.Self {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, peerQueryTimeout)
		body, err := r.callNode(limited, node, verbNodeQuery, q.encode())
		cancel()
		if err == nil || ctx.Err() != nil {
			return body, err
		}
	}
	return nil, damage
}

// servePeerQuery is the NodeHandler for queryPeers.
func (r *Router) servePeerQuery(ctx context.Context, msg []byte) ([]byte, error) {
	q, err := decodeRequest(msg, r.cfg.Shards)
	if err != nil {
		return nil, err
	}
	replica := r.replica(q.group)
	if replica == nil || !replica.Acquire() {
		return nil, errClosed
	}
	defer replica.Release()
	// This replica may lag behind the caller's replica. After the barrier, it has applied every
	// operation that the caller can have seen.
	barrier, err := replica.Engine.ReadLatestAsync(q.sub)
	if err == nil {
		r.cfg.Scheduler.Expect(ctx, barrier.Ready)
		_, err = barrier.Wait(ctx)
	}
	if err != nil {
		return nil, err
	}
	started := startsReads(replica, q.sub)
	p := make([]byte, q.limit)
	n, err := r.cfg.Query(rowsOf(replica, q.sub, q.at, q.flags), r.dataReader(ctx, replica), q.key, p)
	if !started || !isReadable(replica, q.sub) {
		return nil, errs.Moved
	}
	return p[:n], err
}
