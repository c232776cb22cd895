package membership

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"log/slog"
	"net"
	"slices"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/internal/rpc"
	"dfs/shards/registry"
)

// Limits on join and membership requests.
const (
	messageTimeout     = 5 * time.Second  // for reading a request or writing a response
	reconfigureTimeout = 20 * time.Second // for the cluster to commit a change
	maxJoins           = 8                // concurrent joins; more get errs.Busy
)

// A reconfigureFunc changes the cluster configuration. It calls change with the current nodes,
// possibly more than once, and returns when the members know the result. It fails with
// errs.Unavailable without a quorum.
type reconfigureFunc func(ctx context.Context, change func([]identity.Peer) []identity.Peer) error

// admission issues join tokens, and adds and removes nodes. It accepts tokens issued by any node of
// the cluster.
type admission struct {
	creds       *identity.Credentials
	ring        func() *identity.Ring // the latest that this node knows; it must not be modified
	roster      *datadir.Roster
	promised    func() dataformat.Format // see datadir.Dir.Promised
	advertised  string
	shards      int
	replicas    int
	insecure    bool
	clock       func() time.Time
	log         *slog.Logger
	reconfigure reconfigureFunc
	registry    *registry.Client
	applied     func() registry.Snapshot // the local replica of the registry
	claimTime   func() time.Time         // like clock, but not before any earlier change of the registry
	wrapTimeout func(context.Context, error) error
	isRunning   func(ids.NodeID) bool                  // true for this node and connected peers
	onAnnounce  func(context.Context, []identity.Peer) // receives the addresses that a member dials
	binding     func(ids.NodeID) []byte                // of the link to a peer; see identity.PeerOf
	joinSlots   chan struct{}                          // semaphore of size maxJoins
	// useToken, if set, fails for a revoked token.
	useToken func(context.Context, identity.Token, ed25519.PublicKey) error
	// former, if set, returns the cluster from whose disks this one is being made, or nil; see Manager.Reassemble.
	former func() *datadir.Label
	// recovering, if set, reports whether no node may join; see Manager.RefuseWhile.
	recovering func() bool
	// diagnose is set by Manager.ServeDiagnosis, or nil.
	diagnose DiagnoseFunc
}

// newToken returns an encoded join token. replace is the ID of the node to replace, or 0 to add a
// node.
func (a *admission) newToken(lifetime time.Duration, replace ids.NodeID) (string, error) {
	if a.ring().Next != nil {
		return "", identity.ErrRotating
	}
	t, err := a.creds.Authority().NewToken(a.creds.Name.Cluster, a.tokenAddresses(replace), lifetime, replace, a.clock())
	if errs.KindOf(err) == errs.NotPermitted {
		err = hint.Add(err, "run this on a node that has %s in its data directory", datadir.AuthorityKeyPath)
	}
	if err != nil {
		return "", err
	}
	return t.Encode(), nil
}

// tokenAddresses returns the addresses that a joiner should try, in order: this node, running
// nodes, then the rest.
func (a *admission) tokenAddresses(without ids.NodeID) []string {
	var run, rest []string
	if config.CheckDialable(a.advertised) == nil {
		run = append(run, a.advertised)
	}
	for _, p := range a.roster.WithMoves(a.roster.All()) {
		switch {
		case slices.Contains(run, p.Addr) || p.Node == without || len(p.Addr) > config.MaxAddressLen:
		case a.isRunning(p.Node):
			run = append(run, p.Addr)
		default:
			rest = append(rest, p.Addr)
		}
	}
	return append(run, rest...)
}

// readJoin reads a join request and returns the function that serves it. Until readJoin returns,
// fabric/tcp treats the connection as an unauthenticated handshake with a deadline, so an idle
// client cannot occupy a join slot.
func (a *admission) readJoin(nc net.Conn) (serve func(context.Context)) {
	var req identity.JoinRequest
	message, err := rpc.ReadRequest(nc, maxJoinRequest)
	if err == nil {
		err = rpc.BuildOf(message.Body).CheckOpens("the cluster", a.promised())
	}
	if err == nil {
		req, err = joinMethod.Argument(message)
	}
	return func(ctx context.Context) {
		from := nc.RemoteAddr().String()
		resp := identity.JoinReply{}
		if err == nil {
			resp, err = a.tryAdmit(ctx, req)
		}
		if err != nil {
			a.log.Warn("rejected a join request", "from", from, "reason", err)
		}
		_ = nc.SetWriteDeadline(time.Now().Add(messageTimeout))
		if err := rpc.Write(nc, rpc.Reply(resp, withTokenHint(err))); err != nil {
			a.log.Warn("failed to send the join response; the node can retry with the same token",
				"from", from, "reason", err)
		}
	}
}

// tryAdmit calls admit, or fails with errs.Busy if maxJoins joins are in progress.
func (a *admission) tryAdmit(ctx context.Context, req identity.JoinRequest) (identity.JoinReply, error) {
	select {
	case a.joinSlots <- struct{}{}:
	default:
		return identity.JoinReply{}, errs.New(errs.Busy, "%d joins are already in progress: try again", maxJoins)
	}
	defer func() { <-a.joinSlots }()
	ctx, cancel := context.WithTimeout(ctx, reconfigureTimeout)
	defer cancel()
	return a.admit(ctx, req)
}

// withTokenHint tells the operator how to replace a rejected token, unless err already has a hint.
func withTokenHint(err error) error {
	if errs.KindOf(err) == errs.AccessDenied && hint.Of(err) == "" {
		return hint.Add(err, "create a new token on a node of the cluster: dfs token create")
	}
	return err
}

// admit claims the token for the joiner (ID3), removes the node that it replaces, if any, and
// issues its certificate. The joiner is then a learner; see promoteLearner.
func (a *admission) admit(ctx context.Context, req identity.JoinRequest) (identity.JoinReply, error) {
	if a.recovering != nil && a.recovering() {
		return identity.JoinReply{}, errs.New(errs.Unavailable, "the cluster is recovering from the loss of its "+
			"quorum, and admits no node until it serves; see dfs status")
	}
	authority := a.creds.Authority() // a token never earns the key of a later one
	token, key, err := req.Check()
	if err == nil {
		err = authority.CheckToken(token, a.creds.Name.Cluster, a.clock())
	}
	if r := a.ring(); err == nil && (r.Next != nil || r.Generation() != authority.Generation()) {
		err = identity.ErrRotating // before the token can take an ID or remove a node
	}
	if err == nil {
		err = config.CheckDialable(req.Address)
	}
	issued := token
	if err == nil {
		token.Replace, err = a.replacedBy(token, req.Former)
	}
	if err == nil {
		err = a.checkVacancy(token, sha256.Sum256(key), req.Address) // explains more than a failed probe
	}
	if err == nil && req.Nonce != nil {
		err = probeJoiner(ctx, req.Address, req.Nonce)
	}
	if err == nil && a.useToken != nil {
		err = a.useToken(ctx, issued, key)
	}
	if err != nil {
		return identity.JoinReply{}, err
	}
	c, err := a.redeem(ctx, token, sha256.Sum256(key), req.Address)
	if err != nil {
		return identity.JoinReply{}, err
	}
	ring, err := a.recordKey(ctx, c, key, authority.Generation())
	if err != nil {
		return identity.JoinReply{}, err
	}
	if c.State == claimed {
		// Remove the old node first. Its Paxos promises were lost with its disk, so the others must
		// agree on a view without it before its ID is used again.
		if err := a.removeFromConfig(ctx, c.Node); err != nil && !errors.Is(err, errs.NotFound) {
			return identity.JoinReply{}, err
		}
		if err := a.advanceClaims(ctx, expected, func(o claim) bool { return o.Token == token.ID }); err != nil {
			return identity.JoinReply{}, err
		}
	}
	// Date the certificate by the claim, not by the local clock. The joiner may retry at a node
	// whose clock is behind, and only the latest admission time is accepted (ID2).
	name := identity.Name{Cluster: a.creds.Name.Cluster, Node: c.Node, AdmittedAt: c.At.Unix()}
	cert, err := authority.Issue(name, key, a.clock())
	if err != nil {
		return identity.JoinReply{}, err
	}
	if err := a.roster.Accept(name); err != nil {
		return identity.JoinReply{}, err
	}
	authorityKey, err := identity.EncodeAuthorityKey(authority)
	if err != nil {
		return identity.JoinReply{}, err
	}
	nodes := slices.DeleteFunc(a.roster.WithMoves(a.roster.All()), func(p identity.Peer) bool {
		return p.Node == c.Node
	})
	nodes = append(nodes, identity.Peer{Node: c.Node, Addr: c.Address})
	a.log.Info("admitted a node", "new", c.Node, "address", c.Address, "replaces", token.Replace != 0)
	return identity.JoinReply{
		Cluster:      name.Cluster,
		Node:         name.Node,
		Certificate:  cert.Raw,
		Authority:    authority.Cert.Raw,
		AuthorityKey: authorityKey,
		Ring:         identity.Ring{Nodes: ring.Nodes, Charters: ring.Charters[max(0, len(ring.Charters)-1):]},
		Nodes:        nodes,
		Shards:       a.shards,
		Replicas:     a.replicas,
		Format:       a.promised(),
		Insecure:     a.insecure,
		Reassembling: a.reassembles(req.Former),
	}, nil
}

// recordKey adds the key of a joiner to the ring, and returns that. If a rotation has begun since the
// claim, it gives the claim up.
func (a *admission) recordKey(
	ctx context.Context, c claim, key ed25519.PublicKey, generation int,
) (ring *identity.Ring, err error) {
	err = a.updateRing(ctx, func(r *identity.Ring) error {
		ring = r
		if c.State == closed && !r.Nodes[c.Node].Key.Equal(key) {
			return errs.New(errs.AccessDenied, "node %d, which joined with that token, has been replaced", c.Node)
		}
		return r.Admit(c.Node, key, generation)
	})
	if errors.Is(err, identity.ErrRotating) {
		err = errors.Join(err, a.advanceClaims(ctx, closed, func(o claim) bool { return o.Token == c.Token }))
	}
	return ring, err
}

// redeem binds a token to the joiner's key. It is idempotent.
func (a *admission) redeem(ctx context.Context, token identity.Token, key keyHash, address string) (r claim, err error) {
	err = a.updateClaims(ctx, func(t *claimTable) (err error) {
		if err := a.checkVacancy(token, key, address); err != nil { // it names the node that has the address
			return err
		}
		var highest ids.NodeID
		for _, p := range a.roster.All() {
			highest = max(highest, p.Node)
		}
		r, err = t.redeem(token, key, address, highest, a.claimTime())
		return err
	})
	if err != nil {
		return r, err
	}
	switch {
	case r.Key != key:
		at := r.At.UTC().Format(time.RFC3339)
		return r, errs.New(errs.AccessDenied, "the token was used at %s, by node %d at %s", at, r.Node, r.Address)
	case r.State < closed:
		return r, a.checkVacancy(token, key, address) // another node may have taken the address meanwhile
	case r.Address != address:
		return r, errs.New(errs.AccessDenied, "the token was used by node %d, which listens on %s", r.Node, r.Address)
	case !slices.Contains(a.roster.All(), identity.Peer{Node: r.Node, Addr: r.Address}):
		return r, errs.New(errs.AccessDenied, "node %d, which joined with that token, has left the cluster", r.Node)
	}
	return r, nil
}

// checkVacancy fails if the address is taken, the cluster is full, or the node to replace is still
// running. It does not consume the token.
func (a *admission) checkVacancy(token identity.Token, key keyHash, address string) error {
	assigned := ids.NodeID(0) // by an earlier attempt with this token and key
	if c := a.claims().find(token.ID); c != nil && c.Key == key {
		assigned = c.Node
	}
	nodes := a.roster.WithMoves(a.roster.All())
	for _, p := range nodes {
		if p.Addr == address && p.Node != token.Replace && p.Node != assigned {
			err := errs.New(errs.Exists, "node %d of the cluster listens on %s", p.Node, p.Addr)
			return hint.Add(err, "to replace that node with this machine, use a token from: dfs node replace %d",
				p.Node)
		}
	}
	for _, c := range a.claims().open() {
		if c.Address == address && c.Node != token.Replace && c.Node != assigned {
			err := errs.New(errs.Exists, "node %d was admitted with address %s and has not started yet",
				c.Node, c.Address)
			return hint.Add(err,
				"choose another address with --listen, or if that node will never start: dfs node remove %d", c.Node)
		}
	}
	switch {
	case assigned != 0:
	case token.Replace == 0 && len(nodes)+len(a.learners()) >= config.MaxNodes:
		return errs.New(errs.TooLarge, "the cluster has %d nodes and cannot grow further", len(nodes))
	case token.Replace != 0 && a.isRunning(token.Replace):
		return errs.New(errs.Exists, "node %d, which the token replaces, is running", token.Replace)
	}
	return nil
}

// learners returns the nodes that have been admitted but are not in the configuration yet.
func (a *admission) learners() (all []identity.Peer) {
	for _, c := range a.claims().open() {
		if c.State == expected && !a.isConfigured(c.Node) {
			all = append(all, identity.Peer{Node: c.Node, Addr: c.Address})
		}
	}
	return all
}

// isConfigured reports whether a node is in the configuration.
func (a *admission) isConfigured(node ids.NodeID) bool {
	return slices.ContainsFunc(a.roster.All(), func(p identity.Peer) bool { return p.Node == node })
}

// promoteLearner adds a learner to the configuration once it has caught up, unless it is removed
// first.
func (a *admission) promoteLearner(ctx context.Context, learner identity.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, reconfigureTimeout)
	defer cancel()
	err := a.reconfigure(ctx, func(now []identity.Peer) []identity.Peer {
		configured := slices.ContainsFunc(now, func(p identity.Peer) bool { return p.Node == learner.Node })
		address := datadir.AddressOf(a.learners(), learner.Node) // it may have moved meanwhile
		if configured || address == "" {                         // already promoted, or removed meanwhile
			return now
		}
		return append(slices.Clone(now), identity.Peer{Node: learner.Node, Addr: address})
	})
	if err == nil && a.isConfigured(learner.Node) {
		a.log.Info("a node finished joining", "new", learner.Node, "address", learner.Addr)
		err = a.closeCompletedClaims(ctx)
	}
	return err
}

// closeCompletedClaims closes the claims of learners that are now in the configuration. The leader
// that promoted them may have crashed before doing so.
func (a *admission) closeCompletedClaims(ctx context.Context) error {
	return a.advanceClaims(ctx, closed, func(c claim) bool { return c.State == expected && a.isConfigured(c.Node) })
}
