package gateway

import (
	"context"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// peerQueryTimeout is how long QueryPeers waits for each peer.
const peerQueryTimeout = 30 * time.Second

// QueryPeers runs a wire.VerbQuery on the other replicas of a group, after the query has found the local
// replica corrupt. Reads thus succeed while the local replica is being rebuilt. damage is the local
// error, which QueryPeers returns if no peer can answer.
func (g *Gateway) QueryPeers(ctx context.Context, replica *group.Replica, q wire.Request, damage error) ([]byte, error) {
	q.Group = replica.ID
	for _, node := range replica.Engine.Members() {
		if node == g.cfg.Self {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, peerQueryTimeout)
		body, err := g.cfg.AskPeer(limited, node, q.Encode())
		cancel()
		if err == nil || ctx.Err() != nil {
			return body, err
		}
	}
	return nil, damage
}

// ServePeerQuery is the other end of QueryPeers.
func (g *Gateway) ServePeerQuery(ctx context.Context, msg []byte) ([]byte, error) {
	q, err := wire.DecodeRequest(msg, g.cfg.Shards)
	if err != nil {
		return nil, err
	}
	replica := g.cfg.Replica(q.Group)
	if replica == nil || !replica.Acquire() {
		return nil, errClosed
	}
	defer replica.Release()
	// This replica may lag behind the caller's replica. After the barrier, it has applied every
	// operation that the caller can have seen.
	barrier, err := replica.Engine.ReadLatestAsync(q.Sub)
	if err == nil {
		g.cfg.Scheduler.Expect(ctx, barrier.Ready)
		_, err = barrier.Wait(ctx)
	}
	if err != nil {
		return nil, err
	}
	started := StartsReads(replica, q.Sub)
	p := make([]byte, q.Limit)
	n, err := g.cfg.Query(RowsOf(replica, q.Sub, q.At, q.Flags), g.DataReader(ctx, replica), q.Key, p)
	if !started || !IsReadable(replica, q.Sub) {
		return nil, errs.Moved
	}
	return p[:n], err
}
