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

	"dfs/internal/identity"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/config"
	"dfs/internal/node/datadir"
	"dfs/internal/rpc"
	"dfs/namespace"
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

// A submitFunc replicates a namespace operation and returns its result once it is durable on all
// members. It fails with errs.Unavailable without a quorum.
type submitFunc func(ctx context.Context, op namespace.Op) (errs.Kind, []byte, error)

// admission issues join tokens, and adds and removes nodes. It accepts tokens issued by any node of
// the cluster.
type admission struct {
	creds       *identity.Credentials
	roster      *datadir.Roster
	advertised  string
	shards      int
	replicas    int
	insecure    bool
	clock       func() time.Time
	log         *slog.Logger
	reconfigure reconfigureFunc
	submit      submitFunc
	claims      func() index.Reader                    // local replica of the token claims
	readBarrier func(context.Context) error            // waits until the local state is current
	isRunning   func(ids.NodeID) bool                  // true for this node and connected peers
	onAnnounce  func(context.Context, []identity.Peer) // receives the addresses that a member dials
	joinSlots   chan struct{}                          // semaphore of size maxJoins
	// useToken, if set, fails for a revoked token.
	useToken func(context.Context, identity.Token, ed25519.PublicKey) error
}

// newToken returns an encoded join token. replace is the ID of the node to replace, or 0 to add a
// node.
func (a *admission) newToken(lifetime time.Duration, replace ids.NodeID) (string, error) {
	t, err := a.creds.Authority.NewToken(a.creds.Name.Cluster, a.tokenAddresses(replace), lifetime, replace, a.clock())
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
		req, err = joinMethod.Argument(message)
	}
	return func(ctx context.Context) {
		from, resp := nc.RemoteAddr().String(), identity.JoinReply{}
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
	token, key, err := req.Check()
	if err == nil {
		err = a.creds.Authority.CheckToken(token, a.creds.Name.Cluster, a.clock())
	}
	if err == nil {
		err = config.CheckDialable(req.Address)
	}
	if err == nil {
		err = a.checkVacancy(token, sha256.Sum256(key), req.Address) // explains more than a failed probe
	}
	if err == nil && req.Nonce != nil {
		err = probeJoiner(ctx, req.Address, req.Nonce)
	}
	if err == nil && a.useToken != nil {
		err = a.useToken(ctx, token, key)
	}
	if err != nil {
		return identity.JoinReply{}, err
	}
	claim, err := a.claim(ctx, token, sha256.Sum256(key), req.Address)
	if err != nil {
		return identity.JoinReply{}, err
	}
	if claim.State == namespace.Claimed {
		// Remove the old node first. Its Paxos promises were lost with its disk, so the others must
		// agree on a view without it before its ID is used again.
		if err := a.removeFromConfig(ctx, claim.Node); err != nil && !errors.Is(err, errs.NotFound) {
			return identity.JoinReply{}, err
		}
		if _, _, err := a.submit(ctx, namespace.AdvanceClaim{Token: token.ID, State: namespace.Expected}); err != nil {
			return identity.JoinReply{}, err
		}
	}
	// Date the certificate by the claim, not by the local clock. The joiner may retry at a node
	// whose clock is behind, and only the latest admission time is accepted (ID2).
	name := identity.Name{Cluster: a.creds.Name.Cluster, Node: claim.Node, AdmittedAt: claim.At / int64(time.Second)}
	cert, err := a.creds.Authority.Issue(name, key, a.clock())
	if err != nil {
		return identity.JoinReply{}, err
	}
	if err := a.roster.Accept(name); err != nil {
		return identity.JoinReply{}, err
	}
	authorityKey, err := identity.EncodeAuthorityKey(a.creds.Authority)
	if err != nil {
		return identity.JoinReply{}, err
	}
	nodes := slices.DeleteFunc(a.roster.WithMoves(a.roster.All()), func(p identity.Peer) bool {
		return p.Node == claim.Node
	})
	nodes = append(nodes, identity.Peer{Node: claim.Node, Addr: claim.Address})
	a.log.Info("admitted a node", "new", claim.Node, "address", claim.Address, "replaces", token.Replace != 0)
	return identity.JoinReply{
		Cluster:      name.Cluster,
		Node:         name.Node,
		Certificate:  cert.Raw,
		Authority:    a.creds.Authority.Cert.Raw,
		AuthorityKey: authorityKey,
		Nodes:        nodes,
		Shards:       a.shards,
		Replicas:     a.replicas,
		Insecure:     a.insecure,
	}, nil
}

// claim binds a token to the joiner's key. It is idempotent.
func (a *admission) claim(
	ctx context.Context, token identity.Token, key namespace.KeyHash, address string,
) (r namespace.ClaimRecord, err error) {
	op := namespace.Claim{
		Token: token.ID, Key: key, Address: address, Expires: token.Expires.UnixNano(), Replace: token.Replace,
	}
	for _, p := range a.roster.All() {
		op.Highest = max(op.Highest, p.Node)
	}
	kind, body := errs.Exists, []byte(nil)
	for kind == errs.Exists { // lost a race for the address; checkVacancy reports the winner
		if err := a.checkVacancy(token, key, address); err != nil {
			return r, err
		}
		if kind, body, err = a.submit(ctx, op); err != nil {
			return r, err
		}
	}
	switch {
	case kind == errs.AccessDenied:
		return r, identity.ErrExpired(token.Expires)
	case kind != errs.OK:
		return r, errs.New(kind, "node IDs are exhausted: the highest is %d", op.Highest)
	}
	result, err := namespace.DecodeClaimResult(body)
	r = result.ClaimRecord
	if err != nil {
		return r, err
	}
	switch {
	case r.Key != key:
		at := time.Unix(0, r.At).UTC().Format(time.RFC3339)
		return r, errs.New(errs.AccessDenied, "the token was used at %s, by node %d at %s", at, r.Node, r.Address)
	case r.State < namespace.Closed:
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
func (a *admission) checkVacancy(token identity.Token, key namespace.KeyHash, address string) error {
	claimed := ids.NodeID(0) // the ID assigned by an earlier attempt with this token and key
	namespace.Claims(a.claims(), func(t namespace.TokenID, r namespace.ClaimRecord) bool {
		if t == token.ID && r.Key == key {
			claimed = r.Node
		}
		return true
	})
	nodes := a.roster.WithMoves(a.roster.All())
	for _, p := range nodes {
		if p.Addr == address && p.Node != token.Replace && p.Node != claimed {
			err := errs.New(errs.Exists, "node %d of the cluster listens on %s", p.Node, p.Addr)
			return hint.Add(err, "to replace that node with this machine, use a token from: dfs node replace %d",
				p.Node)
		}
	}
	for _, c := range a.openClaims() {
		if c.Address == address && c.Node != token.Replace && c.Node != claimed {
			err := errs.New(errs.Exists, "node %d was admitted with address %s and has not started yet",
				c.Node, c.Address)
			return hint.Add(err,
				"choose another address with --listen, or if that node will never start: dfs node remove %d", c.Node)
		}
	}
	switch {
	case claimed != 0:
	case token.Replace == 0 && len(nodes)+len(a.learners()) >= config.MaxNodes:
		return errs.New(errs.TooLarge, "the cluster has %d nodes and cannot grow further", len(nodes))
	case token.Replace != 0 && a.isRunning(token.Replace):
		return errs.New(errs.Exists, "node %d, which the token replaces, is running", token.Replace)
	}
	return nil
}

// learners returns the nodes that have been admitted but are not in the configuration yet.
func (a *admission) learners() (all []identity.Peer) {
	for _, c := range a.openClaims() {
		if c.State == namespace.Expected && !a.isConfigured(c.Node) {
			all = append(all, identity.Peer{Node: c.Node, Addr: c.Address})
		}
	}
	return all
}

// openClaim is the token claim of a node that has not finished joining.
type openClaim struct {
	token namespace.TokenID
	namespace.ClaimRecord
}

// openClaims returns the claims that are not closed.
func (a *admission) openClaims() (all []openClaim) {
	namespace.Claims(a.claims(), func(t namespace.TokenID, r namespace.ClaimRecord) bool {
		if r.State < namespace.Closed {
			all = append(all, openClaim{t, r})
		}
		return true
	})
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
	return a.closeClaims(ctx, func(c openClaim) bool { return c.State == namespace.Expected && a.isConfigured(c.Node) })
}

func (a *admission) closeClaims(ctx context.Context, which func(openClaim) bool) error {
	for _, c := range a.openClaims() {
		if which(c) {
			if _, _, err := a.submit(ctx, namespace.AdvanceClaim{Token: c.token, State: namespace.Closed}); err != nil {
				return err
			}
		}
	}
	return nil
}
