package node

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"net"
	"strconv"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
	"dfs/internal/mountpoint"
	"dfs/shards"
)

// joinTimeout limits a join attempt at one address.
const joinTimeout = reconfigureTimeout + 10*time.Second

// joinDialTimeout limits the time to connect to one address.
const joinDialTimeout = 5 * time.Second

// Created describes a data directory that Init or Join has created.
type Created struct {
	Config    Config
	Authority identity.Fingerprint
	Nodes     []identity.Peer
}

// Init creates a cluster: a certificate authority, and the data directory of node 1. It fails with
// errs.Exists if c.Data is already a data directory.
func Init(c Config) (*Created, error) {
	c.ID = 1
	c, lock, err := prepare(c)
	if err != nil {
		return nil, err
	}
	defer lock.Release()
	key, err := loadNodeKey(c.Data)
	if err != nil {
		return nil, withDiskHint(err, c.Data)
	}
	now := time.Now()
	authority, err := identity.NewAuthority(c.Cluster, now)
	if err != nil {
		return nil, err
	}
	cert, err := authority.Issue(identity.Name{Cluster: c.Cluster, Node: c.ID, AdmittedAt: now.Unix()}, key.Public().(ed25519.PublicKey), now)
	if err != nil {
		return nil, err
	}
	n := &Created{Config: c, Authority: authority.Fingerprint(), Nodes: []identity.Peer{{Node: c.ID, Addr: c.Advertised()}}}
	if err := saveAuthority(c.Data, authority); err != nil {
		return nil, withDiskHint(err, c.Data)
	}
	if err := saveCertificate(c.Data, cert.Raw); err != nil {
		return nil, withDiskHint(err, c.Data)
	}
	return n, withDiskHint(n.finish(cmp.Or(c.Shards, DefaultShards), cmp.Or(c.Replicas, shards.DefaultReplicas)), c.Data)
}

// Join presents the token in text to its cluster and creates the data directory of the new node. An
// interrupted Join can be repeated with the same token and directory. It fails with
// errs.AccessDenied if the token is forged, expired or used.
func Join(ctx context.Context, text string, c Config) (*Created, error) {
	token, err := identity.ParseToken(text)
	if err != nil {
		return nil, hint.Add(err, "copy the whole line that dfs token create printed")
	}
	c.Cluster, c.ID = token.Cluster, 1 // placeholder; the cluster assigns the ID
	c, lock, err := prepare(c)
	if err != nil {
		return nil, err
	}
	defer lock.Release()
	key, err := loadNodeKey(c.Data)
	if err != nil {
		return nil, withDiskHint(err, c.Data)
	}
	answer, err := requestJoin(ctx, token, key, c)
	if err != nil {
		return nil, err
	}
	if err := answer.Err(); err != nil {
		return nil, errs.Wrap(errs.KindOf(err), err, "cluster %q rejected this node", token.Cluster)
	}
	authority, err := answer.Check(token.Authority, key)
	if err != nil {
		return nil, err
	}
	c.ID, c.Insecure = answer.Node, answer.Insecure
	if err := errors.Join(saveAuthority(c.Data, authority), saveCertificate(c.Data, answer.Certificate)); err != nil {
		return nil, withDiskHint(err, c.Data)
	}
	n := &Created{Config: c, Authority: token.Authority, Nodes: answer.Nodes}
	return n, withDiskHint(n.finish(answer.Shards, answer.Replicas), c.Data)
}

// prepare validates c, then creates and locks the data directory. The directory must be empty,
// except for leftovers of an interrupted Init or Join.
func prepare(c Config) (Config, *control.Lock, error) {
	c = c.WithDefaults()
	if err := c.Validate(); err != nil {
		return c, nil, withConfigHint(err)
	}
	if err := CheckDialable(c.Advertised()); err != nil {
		return c, nil, hint.Add(errs.Wrap(errs.Invalid, err, "listen"),
			"add the address at which other nodes reach this one: --advertise 10.0.0.1:7940")
	}
	if c.Mount != "" {
		if err := mountpoint.Check(c.Mount, c.Data); err != nil {
			return c, nil, err
		}
	}
	l, err := net.Listen("tcp", c.Listen) // fail now rather than at the first start
	if err != nil {
		return c, nil, withListenHint(err, c.Listen)
	}
	defer l.Close()
	lock, err := lockEmpty(c.Data)
	return c, lock, err
}

// finish writes the configuration file and, last, the identity (ND7).
func (n *Created) finish(dataShards, replicas int) error {
	c := n.Config
	if err := writeConfig(c); err != nil {
		return err
	}
	id := dirIdentity{
		Format: Format, Cluster: c.Cluster, Node: c.ID, Shards: dataShards, Replicas: replicas, Created: time.Now().UTC(),
		Authority: n.Authority.String(), Addresses: map[string]string{}, Insecure: c.Insecure,
	}
	for _, p := range n.Nodes {
		id.Members = append(id.Members, p.Node)
		id.Addresses[strconv.Itoa(int(p.Node))] = p.Addr
	}
	return commitDataDir(c.Data, id)
}

// requestJoin tries the token's addresses in order until a node admits this one or rejects it
// permanently.
func requestJoin(ctx context.Context, token identity.Token, key ed25519.PrivateKey, c Config) (identity.Response, error) {
	req, err := identity.NewJoinRequest(token, key, c.Advertised())
	if err != nil {
		return identity.Response{}, err
	}
	if now := time.Now(); now.After(token.Expires) {
		return identity.Response{}, withTokenHint(identity.ErrExpired(token.Expires))
	}
	req.Nonce = []byte(rand.Text())
	var all []error
	for _, address := range token.Addresses {
		stop, err := answerProbe(c.Listen, req.Nonce)
		if err != nil {
			return identity.Response{}, err
		}
		answer, err := requestJoinAt(ctx, token, address, req)
		stop()
		failed := err == nil && answer.Failure != nil
		if err == nil && (!failed || answer.Failure.Kind != errs.Unavailable && answer.Failure.Kind != errs.Busy) {
			return answer, nil
		}
		if failed { // a transient failure; try the next node
			err = answer.Err()
		}
		all = append(all, errs.Wrap(errs.KindOf(err), err, "join through %s", address))
		if ctx.Err() != nil {
			break
		}
	}
	err = errors.Join(all...)
	if errs.KindOf(err) == errs.AccessDenied {
		return identity.Response{}, withTokenHint(err)
	}
	return identity.Response{}, hint.Add(err, "check that a node of the cluster is reachable at these addresses, then try again with the same token")
}

func requestJoinAt(ctx context.Context, token identity.Token, address string, req identity.JoinRequest) (identity.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	d := net.Dialer{Timeout: joinDialTimeout}
	nc, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return identity.Response{}, errs.Wrap(errs.Unavailable, err, "connect")
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.Close() })()
	secured, err := identity.DialJoin(ctx, nc, token.Authority, time.Now)
	if err != nil {
		return identity.Response{}, errs.Wrap(errs.KindOf(err), err, "TLS handshake")
	}
	if err := identity.WriteMessage(secured, req); err != nil {
		return identity.Response{}, err
	}
	return identity.ReadResponse(secured)
}
