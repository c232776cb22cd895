package client

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"dfs/fusefs"
	"dfs/internal/api/clientlink"
	"dfs/internal/fs/purge"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/shards/group"
)

// A Node is what the stand-in of a node needs to know.
type Node struct {
	ID          ids.NodeID
	Cluster     string
	Authority   identity.Fingerprint // zero in a static cluster
	Key         ed25519.PrivateKey
	Certificate []byte   // DER; nil in a static cluster
	Peers       []string // HOST:PORT of the other nodes
	Soft        time.Duration
	Clock       *clock.Clock
	Logger      *slog.Logger

	// Seen is a version of the namespace's group that the node's mount may have seen, or 0.
	Seen ids.Version
}

// A StandIn is a client within a node's process. It gives the node's mount access to the other replicas
// while the node's own is repaired. The cluster admits it by the node's certificate, always as the same
// client, and the node detaches it when it serves again.
type StandIn struct{ remote *remote }

// DialStandIn connects to the peers of a node, and waits until they have a quorum or ctx ends. It fails
// with errs.AccessDenied if they do not accept the node, errs.Fenced if they have lost n.Seen, and
// errs.NotSupported unless the root group has all files.
func DialStandIn(ctx context.Context, n Node) (*StandIn, error) {
	d := newDialer(state{Cluster: n.Cluster, Authority: n.Authority}, n.Key, "", n.Clock)
	d.hello.Node, d.hello.Certificate, d.hello.Name = n.ID, n.Certificate, fmt.Sprint("stand-in of node ", n.ID)
	g, err := d.dialAny(ctx, nil, n.Peers, clientlink.Enroll, func(error) {})
	if err != nil {
		return nil, err
	}
	g.nc.Close()
	d.hello.Client, d.hello.Incarnation, d.hello.Nonce = g.Client, g.Incarnation, rand.Text()
	if g, err = d.dialAny(ctx, []string{g.address}, n.Peers, clientlink.Mount, func(error) {}); err != nil {
		return nil, err
	}
	r := newRemote(newSession(d, g, n.Logger), n.Soft)
	if err = g.skew; err == nil {
		err = r.awaitRoutes(ctx)
	}
	if groups, _ := r.router.Owners(); err == nil && !slices.Equal(groups, []ids.Group{group.Root}) {
		// The repair is short then, and a group that is down would keep the node from taking the mount back.
		err = errs.New(errs.NotSupported, "the files are not in the root group")
	}
	if err == nil {
		err = r.router.SyncOwner(ctx, ids.Namespace, n.Seen)
	}
	if err != nil {
		r.close()
		return nil, err
	}
	return &StandIn{r}, nil
}

// Serve returns the configuration of the node's mount, changed to use s.
func (s *StandIn) Serve(c fusefs.Config) fusefs.Config {
	r := s.remote
	c.Store, c.StoreErr, c.Purger, c.Overview, c.Watch = r.store, nil, purge.Client{Router: r.router}, r.overview, r.watch
	return c
}

// Context returns a context that ends when s is closed, or when the cluster has ended its mount.
func (s *StandIn) Context() context.Context { return s.remote.ctx }

// Close fails the calls in flight and closes the connections. It is idempotent.
func (s *StandIn) Close() { s.remote.close() }
