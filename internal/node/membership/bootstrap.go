package membership

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"net"
	"strconv"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/node/datadir"
	"dfs/internal/rpc"
)

// joinTimeout limits a join attempt at one address.
const joinTimeout = reconfigureTimeout + 10*time.Second

// joinDialTimeout limits the time to connect to one address.
const joinDialTimeout = 5 * time.Second

// Created describes a data directory that Init or Join has created.
type Created struct {
	Config    config.Config
	Authority identity.Fingerprint
	Nodes     []identity.Peer
	KeptFiles bool // the directory was that of a standalone node
}

// Init creates a cluster: a certificate authority, and the data directory of node 1. If c.Data belongs
// to a standalone node that is not running, that becomes node 1 and keeps its files and their history.
// Init fails with errs.Exists if c.Data is any other data directory.
func Init(c config.Config) (*Created, error) {
	c.ID = 1
	c, err := checkNew(c)
	if err != nil {
		return nil, err
	}
	lock, standalone, err := datadir.LockForInit(c)
	if err != nil {
		return nil, err
	}
	defer lock.Release()
	if err := datadir.SetReassembly(c.Data, nil, nil); err != nil {
		return nil, datadir.WithDiskHint(err, c.Data)
	}
	return found(c, standalone, dataformat.Current)
}

// InitStandalone creates the data directory of a standalone node. c must be valid and have its
// defaults. InitStandalone fails with errs.Exists if c.Data is a data directory already.
func InitStandalone(c config.Config) error {
	lock, err := datadir.LockEmpty(c.Data)
	if err != nil {
		return err
	}
	defer lock.Release()
	if err := datadir.SetReassembly(c.Data, nil, nil); err != nil {
		return datadir.WithDiskHint(err, c.Data)
	}
	return datadir.WithDiskHint(datadir.Commit(c.Data, datadir.NewIdentity(c)), c.Data)
}

// found creates an authority and its first node, in a directory that the caller has locked. standalone is the identity
// that the directory has, or nil. The cluster gets the format f, unless it keeps the format of standalone.
func found(c config.Config, standalone *datadir.Identity, f dataformat.Format) (*Created, error) {
	key, err := datadir.LoadNodeKey(c.Data)
	if err != nil {
		return nil, datadir.WithDiskHint(err, c.Data)
	}
	now := time.Now()
	authority, err := identity.NewAuthority(c.Cluster)
	if err != nil {
		return nil, err
	}
	cert, err := authority.Issue(identity.Name{Cluster: c.Cluster, Node: c.ID, AdmittedAt: now.Unix()},
		key.Public().(ed25519.PublicKey), now)
	if err != nil {
		return nil, err
	}
	n := &Created{
		Config: c, Authority: authority.Fingerprint(), Nodes: []identity.Peer{{Node: c.ID, Addr: c.Advertised()}},
	}
	if err := datadir.SaveAuthority(c.Data, authority); err != nil {
		return nil, datadir.WithDiskHint(err, c.Data)
	}
	if err := datadir.SaveCertificate(c.Data, cert.Raw); err != nil {
		return nil, datadir.WithDiskHint(err, c.Data)
	}
	id := n.identity()
	id.Format = f
	n.KeptFiles = standalone != nil
	if n.KeptFiles {
		id.Format = standalone.Format
		id.Shards = standalone.Shards
		id.Created = standalone.Created
	}
	err = n.finish(id)
	return n, datadir.WithDiskHint(err, c.Data)
}

// Join presents the token in text to its cluster and creates the data directory of the new node. An
// interrupted Join can be repeated with the same token and directory. It fails with
// errs.AccessDenied if the token is forged, expired or used.
func Join(ctx context.Context, text string, c config.Config) (*Created, error) {
	return Rejoin(ctx, text, c, nil)
}

// Rejoin is Join for a machine with the disks of an earlier node, whose manifest is m, or nil if there are none. It
// fails with errs.Exists unless the cluster can continue with those disks. The caller adds them.
func Rejoin(ctx context.Context, text string, c config.Config, m *datadir.Manifest) (*Created, error) {
	token, err := identity.ParseToken(text)
	if err != nil {
		return nil, hint.Add(err, "copy the whole line that dfs token create printed")
	}
	if token.Client {
		return nil, identity.ErrClientToken
	}
	// placeholder; the cluster assigns the ID
	c.Cluster = token.Cluster
	c.ID = 1
	if c, err = checkNew(c); err != nil {
		return nil, err
	}
	lock, err := datadir.LockEmpty(c.Data)
	if err != nil {
		return nil, err
	}
	defer lock.Release()
	key, err := datadir.LoadNodeKey(c.Data)
	if err != nil {
		return nil, datadir.WithDiskHint(err, c.Data)
	}
	var former identity.FormerNode
	if m != nil {
		former = identity.FormerNode{Cluster: m.Owner.Cluster, Authority: m.Owner.Authority, Node: m.Owner.Node}
	}
	resp, err := requestJoin(ctx, token, key, c, former)
	if err != nil {
		return nil, err
	}
	authority, err := resp.Check(token.Authority, key)
	if err != nil {
		return nil, err
	}
	c.ID = resp.Node
	c.Insecure = resp.Insecure
	format := resp.Format
	if m != nil { // the disks may be from the middle of a finalization
		format = max(format, m.Format)
	}
	if !resp.Reassembling {
		m = nil
	}
	err = errors.Join(datadir.SaveAuthority(c.Data, authority), datadir.SaveCertificate(c.Data, resp.Certificate),
		datadir.SaveRing(c.Data, &resp.Ring), datadir.SetReassembly(c.Data, m, nil))
	if err != nil {
		return nil, datadir.WithDiskHint(err, c.Data)
	}
	n := &Created{Config: c, Authority: token.Authority, Nodes: resp.Nodes}
	id := n.identity()
	id.Format = format
	id.Shards = resp.Shards
	id.Replicas = resp.Replicas
	id.Authority = authority.Origin()
	return n, datadir.WithDiskHint(n.finish(id), c.Data)
}

// checkNew validates the configuration of a new node, and returns it with all defaults.
func checkNew(c config.Config) (config.Config, error) {
	c = c.WithDefaults()
	if err := c.Validate(); err != nil {
		return c, config.WithHint(err)
	}
	if err := config.CheckDialable(c.Advertised()); err != nil {
		return c, hint.Add(errs.Wrap(errs.Invalid, err, "listen"),
			"add the address at which other nodes reach this one: --advertise 10.0.0.1:7940")
	}
	if c.Mount != "" {
		if err := mountpoint.CheckEmpty(c.Mount, c.Data); err != nil {
			return c, err
		}
	}
	l, err := net.Listen("tcp", c.Listen) // fail now rather than at the first start
	if err != nil {
		return c, config.WithListenHint(err, c.Listen)
	}
	return c, l.Close()
}

// finish writes the configuration file and, last, the identity (ND7).
func (n *Created) finish(id datadir.Identity) error {
	if err := datadir.WriteConfig(n.Config); err != nil {
		return err
	}
	if n.KeptFiles {
		return datadir.CommitStandalone(n.Config.Data, id)
	}
	return datadir.Commit(n.Config.Data, id)
}

func (n *Created) identity() datadir.Identity {
	id := datadir.NewIdentity(n.Config)
	id.Authority = n.Authority.String()
	id.Insecure = n.Config.Insecure
	id.Members = nil
	id.Addresses = map[string]string{}
	for _, p := range n.Nodes {
		id.Members = append(id.Members, p.Node)
		id.Addresses[strconv.Itoa(int(p.Node))] = p.Addr
	}
	return id
}

// requestJoin tries the token's addresses in order until a node admits this one or rejects it
// permanently.
func requestJoin(
	ctx context.Context, token identity.Token, key ed25519.PrivateKey, c config.Config, former identity.FormerNode,
) (identity.JoinReply, error) {
	req, err := identity.NewJoinRequest(token, key, c.Advertised())
	if err != nil {
		return identity.JoinReply{}, err
	}
	if now := time.Now(); now.After(token.Expires) {
		return identity.JoinReply{}, withTokenHint(identity.ErrExpired(token.Expires))
	}
	req.Nonce = []byte(rand.Text())
	req.Former = former
	var all, answers []error
	for _, address := range token.Addresses {
		stop, err := answerProbe(c.Listen, req.Nonce)
		if err != nil {
			return identity.JoinReply{}, err
		}
		resp, err := requestJoinAt(ctx, token, address, req)
		stop()
		switch kind := errs.KindOf(err); {
		case err == nil:
			return resp, nil
		case rpc.Answered(err) && kind != errs.Unavailable && kind != errs.Busy: // no node would admit it
			return resp, errs.Wrap(kind, err, "cluster %q rejected this node", token.Cluster)
		case errors.Is(err, rpc.ErrMalformed):
			return resp, errs.Wrap(errs.NotSupported, err, "the node at %s uses another data format", address)
		}
		err = errs.Wrap(errs.KindOf(err), err, "join through %s", address)
		all = append(all, err)
		if rpc.Answered(err) {
			answers = append(answers, err)
		}
		if ctx.Err() != nil {
			break
		}
	}
	err = errors.Join(all...)
	if errs.KindOf(err) == errs.AccessDenied {
		return identity.JoinReply{}, withTokenHint(err)
	}
	if answer := errors.Join(answers...); answer != nil { // it says more than the silence of the other nodes
		return identity.JoinReply{}, hint.Add(answer, "%s", cmp.Or(hint.Of(answer), "try again with the same token"))
	}
	return identity.JoinReply{}, hint.Add(err,
		"check that a node of the cluster is reachable at these addresses, then try again with the same token")
}

func requestJoinAt(
	ctx context.Context, token identity.Token, address string, req identity.JoinRequest,
) (identity.JoinReply, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	d := net.Dialer{Timeout: joinDialTimeout}
	nc, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return identity.JoinReply{}, errs.Wrap(errs.Unavailable, err, "connect")
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.Close() })()
	secured, err := identity.DialJoin(ctx, nc, token.Authority, time.Now)
	if err != nil {
		return identity.JoinReply{}, errs.Wrap(errs.KindOf(err), err, "TLS handshake")
	}
	return joinMethod.Call(ctx, rpc.Over(secured, maxMessage), req)
}
