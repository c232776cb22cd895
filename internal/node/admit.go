package node

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/namespace"
)

// Times of letting a node in.
const (
	joinRead   = 5 * time.Second  // for a request or an answer to arrive
	joinChange = 20 * time.Second // for the cluster to agree on it
	maxJoins   = 8                // at one moment; others are told to come again
)

// changeConfig changes the configuration of the cluster: it calls change with the nodes as they are, perhaps more
// than once, and returns when all that belong to it know the result. errs.Unavailable without a majority.
type changeConfig func(ctx context.Context, change func([]identity.Peer) []identity.Peer) error

// inOrder has an operation on the claims of tokens (package namespace) applied in the one order of the cluster, and waits
// until the outcome is durable at all members. errs.Unavailable without a majority.
type inOrder func(ctx context.Context, op namespace.Op) (errs.Kind, []byte, error)

// admission makes tokens, and lets in who shows one, whichever node has made it.
type admission struct {
	creds      *identity.Credentials
	roster     *roster
	advertised string
	shards     int
	replicas   int
	insecure   bool
	clock      func() time.Time
	log        *slog.Logger
	change     changeConfig
	apply      inOrder
	claims     func() index.Reader                    // where this node sees who has which token
	present    func(context.Context) error            // waits until no majority knows more than this node
	runs       func(ids.NodeID) bool                  // this node, or one to which there is a connection
	announced  func(context.Context, []identity.Peer) // receives the addresses that a member dials
	busy       chan struct{}                          // a slot for each join under way
}

// newToken makes a token; replace is the number to take over, 0 for a new one.
func (a *admission) newToken(lifetime time.Duration, replace ids.NodeID) (string, error) {
	t, err := a.creds.Authority.NewToken(a.creds.Name.Cluster, a.addresses(replace), lifetime, replace, a.clock())
	if errs.KindOf(err) == errs.NotPermitted {
		err = hint.Add(err, "ask a node that has %s in its data directory", filepath.Join(keysName, authorityKeyName))
	}
	if err != nil {
		return "", err
	}
	return t.Encode(), nil
}

// addresses returns where a joiner may ask: here first, then at those that run, then at the others.
func (a *admission) addresses(without ids.NodeID) []string {
	var run, rest []string
	if checkDialable(a.advertised) == nil {
		run = append(run, a.advertised)
	}
	for _, p := range a.roster.withMoves(a.roster.all()) {
		switch {
		case slices.Contains(run, p.Addr) || p.Node == without || len(p.Addr) > maxAddress:
		case a.runs(p.Node):
			run = append(run, p.Addr)
		default:
			rest = append(rest, p.Addr)
		}
	}
	return append(run, rest...)
}

// receive hears one that wants to join, and returns what answers. Until the request is there the connection is that of a stranger, who
// has a limited time and keeps nobody out (fabric/tcp), so who says nothing takes no place from who joins.
func (a *admission) receive(nc net.Conn) (serve func(context.Context)) {
	req, err := identity.ReadJoinRequest(nc)
	return func(ctx context.Context) {
		from, answer := nc.RemoteAddr().String(), identity.Response{}
		if err == nil {
			answer, err = a.enter(ctx, req)
		}
		if err != nil {
			a.log.Warn("refused to let a node in", "from", from, "reason", err)
			answer = identity.ErrorResponse(adviseToken(err))
		}
		_ = nc.SetWriteDeadline(time.Now().Add(joinRead))
		if err := identity.WriteMessage(nc, answer); err != nil {
			a.log.Warn("a node that joined did not get its answer; it may ask again with the same token", "from", from, "reason", err)
		}
	}
}

// enter lets a node in if not too many others are joining.
func (a *admission) enter(ctx context.Context, req identity.JoinRequest) (identity.Response, error) {
	select {
	case a.busy <- struct{}{}:
	default:
		return identity.Response{}, errs.New(errs.Busy, "%d nodes are joining at this moment: try again", maxJoins)
	}
	defer func() { <-a.busy }()
	ctx, cancel := context.WithTimeout(ctx, joinChange)
	defer cancel()
	return a.admit(ctx, req)
}

// adviseToken says where a token comes from, unless a hint is there.
func adviseToken(err error) error {
	if errs.KindOf(err) == errs.AccessDenied && hint.Of(err) == "" {
		return hint.Add(err, "make a new token on a node of the cluster: dfs token create")
	}
	return err
}

// admit lets a node in: it has the token (ID3), the node that it replaces goes, and it gets its certificate. From then
// on it is expected, see usher.
func (a *admission) admit(ctx context.Context, req identity.JoinRequest) (identity.Response, error) {
	token, key, err := req.Check()
	if err == nil {
		err = a.creds.Authority.CheckToken(token, a.creds.Name.Cluster, a.clock())
	}
	if err == nil {
		err = checkDialable(req.Address)
	}
	if err == nil {
		err = a.placeFor(token, sha256.Sum256(key), req.Address) // explains more than a failed probe
	}
	if err == nil && req.Nonce != nil {
		err = probeJoiner(ctx, req.Address, req.Nonce)
	}
	if err != nil {
		return identity.Response{}, err
	}
	claim, err := a.claim(ctx, token, sha256.Sum256(key), req.Address)
	if err != nil {
		return identity.Response{}, err
	}
	if claim.State == namespace.Claimed {
		// The old node goes before the new one comes: what it had promised is gone with its disk, so the others
		// must agree without it first.
		if err := a.takeOut(ctx, claim.Node); err != nil && !errors.Is(err, errs.NotFound) {
			return identity.Response{}, err
		}
		if _, _, err := a.apply(ctx, namespace.RaiseClaim{Token: token.ID, State: namespace.Expected}); err != nil {
			return identity.Response{}, err
		}
	}
	// Whichever node answers in the end, the certificate is of one moment: clocks differ, and the later one would hold (ID2).
	name := identity.Name{Cluster: a.creds.Name.Cluster, Node: claim.Node, AdmittedAt: claim.At / int64(time.Second)}
	cert, err := a.creds.Authority.Issue(name, key, a.clock())
	if err != nil {
		return identity.Response{}, err
	}
	if err := a.roster.accept(name); err != nil {
		return identity.Response{}, err
	}
	authorityKey, err := identity.EncodeAuthorityKey(a.creds.Authority)
	if err != nil {
		return identity.Response{}, err
	}
	nodes := slices.DeleteFunc(a.roster.withMoves(a.roster.all()), func(p identity.Peer) bool { return p.Node == claim.Node })
	nodes = append(nodes, identity.Peer{Node: claim.Node, Addr: claim.Address})
	a.log.Info("let a node in", "new", claim.Node, "address", claim.Address, "replaces", token.Replace != 0)
	return identity.Response{
		Format: identity.Format, Cluster: name.Cluster, Node: name.Node, Certificate: cert.Raw, Authority: a.creds.Authority.Cert.Raw,
		AuthorityKey: authorityKey, Nodes: nodes, Shards: a.shards, Replicas: a.replicas, Insecure: a.insecure,
	}, nil
}

// claim uses a token for the holder of a key, or finds that this was done before.
func (a *admission) claim(ctx context.Context, token identity.Token, key namespace.KeyHash, address string) (r namespace.ClaimRecord, err error) {
	op := namespace.Claim{Token: token.ID, Key: key, Address: address, Expires: token.Expires.UnixNano(), Replace: token.Replace}
	for _, p := range a.roster.all() {
		op.Highest = max(op.Highest, p.Node)
	}
	kind, body := errs.Exists, []byte(nil)
	for kind == errs.Exists { // somebody came first to that address, and placeFor sees who
		if err := a.placeFor(token, key, address); err != nil {
			return r, err
		}
		if kind, body, err = a.apply(ctx, op); err != nil {
			return r, err
		}
	}
	switch {
	case kind == errs.AccessDenied:
		return r, identity.ErrExpired(token.Expires)
	case kind != errs.OK:
		return r, errs.New(kind, "no number is left for a node: the highest is %d", op.Highest)
	}
	result, err := namespace.DecodeClaimResult(body)
	if r = result.ClaimRecord; err != nil {
		return r, err
	}
	switch {
	case r.Key != key:
		at := time.Unix(0, r.At).UTC().Format(time.RFC3339)
		return r, errs.New(errs.AccessDenied, "the token was used at %s, by node %d at %s", at, r.Node, r.Address)
	case r.State < namespace.Closed:
		return r, a.placeFor(token, key, address) // a node may have come there before the others heard of this one
	case r.Address != address:
		return r, errs.New(errs.AccessDenied, "with that token node %d joined, listening on %s", r.Node, r.Address)
	case !slices.Contains(a.roster.all(), identity.Peer{Node: r.Node, Addr: r.Address}):
		return r, errs.New(errs.AccessDenied, "node %d, which joined with that token, has left the cluster", r.Node)
	}
	return r, nil
}

// placeFor looks, before a token is used, whether there is a place for its node.
func (a *admission) placeFor(token identity.Token, key namespace.KeyHash, address string) error {
	mine := ids.NodeID(0) // the number that this token has given to the key before
	namespace.Claims(a.claims(), func(t namespace.TokenID, r namespace.ClaimRecord) bool {
		if t == token.ID && r.Key == key {
			mine = r.Node
		}
		return true
	})
	nodes := a.roster.withMoves(a.roster.all())
	for _, p := range nodes {
		if p.Addr == address && p.Node != token.Replace && p.Node != mine {
			err := errs.New(errs.Exists, "node %d of the cluster listens on %s", p.Node, p.Addr)
			return hint.Add(err, "if this machine is to take its place, make a token for that: dfs node replace %d", p.Node)
		}
	}
	for _, c := range a.openClaims() {
		if c.Address == address && c.Node != token.Replace && c.Node != mine {
			err := errs.New(errs.Exists, "node %d was let in to listen on %s, and has not come yet", c.Node, c.Address)
			return hint.Add(err, "choose another address with --listen, or if that node will never come: dfs node remove %d", c.Node)
		}
	}
	switch {
	case mine != 0:
	case token.Replace == 0 && len(nodes)+len(a.expected()) >= MaxNodes:
		return errs.New(errs.TooLarge, "the cluster has %d nodes, more are not supported", len(nodes))
	case token.Replace != 0 && a.runs(token.Replace):
		return errs.New(errs.Exists, "node %d, which the token replaces, is running", token.Replace)
	}
	return nil
}

// expected returns the nodes that have a certificate and are to come into the configuration once they run.
func (a *admission) expected() (all []identity.Peer) {
	for _, c := range a.openClaims() {
		if c.State == namespace.Expected && !a.belongs(c.Node) {
			all = append(all, identity.Peer{Node: c.Node, Addr: c.Address})
		}
	}
	return all
}

// openClaim is a claim of a node that has not come, as far as is known here.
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

// belongs reports whether a node is in the configuration.
func (a *admission) belongs(node ids.NodeID) bool {
	return slices.ContainsFunc(a.roster.all(), func(p identity.Peer) bool { return p.Node == node })
}

// usher brings an expected node into the configuration when it has caught up, unless it is removed before.
func (a *admission) usher(ctx context.Context, me identity.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, joinChange)
	defer cancel()
	err := a.change(ctx, func(now []identity.Peer) []identity.Peer {
		came := slices.ContainsFunc(now, func(p identity.Peer) bool { return p.Node == me.Node })
		address := addressOf(a.expected(), me.Node) // it may have moved meanwhile
		if came || address == "" {                  // who removed it found it in no configuration, and does not come again
			return now
		}
		return append(slices.Clone(now), identity.Peer{Node: me.Node, Addr: address})
	})
	if err == nil && a.belongs(me.Node) {
		a.log.Info("a node that was let in has come", "new", me.Node, "address", me.Addr)
		err = a.tidy(ctx)
	}
	return err
}

// tidy closes the claims of nodes that have come: whoever brought one in may have died before it did.
func (a *admission) tidy(ctx context.Context) error {
	return a.closeClaims(ctx, func(c openClaim) bool { return c.State == namespace.Expected && a.belongs(c.Node) })
}

func (a *admission) closeClaims(ctx context.Context, which func(openClaim) bool) error {
	for _, c := range a.openClaims() {
		if which(c) {
			if _, _, err := a.apply(ctx, namespace.RaiseClaim{Token: c.token, State: namespace.Closed}); err != nil {
				return err
			}
		}
	}
	return nil
}
