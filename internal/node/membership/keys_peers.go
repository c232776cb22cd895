package membership

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/internal/rpc"
)

const (
	// inquiryPeriod is the least time between two rounds of inquiries.
	inquiryPeriod = 500 * time.Millisecond
	// keysCallTimeout limits an inquiry, or the request for a binding.
	keysCallTimeout = 2 * time.Second
	// confirmGrace is how long a peer has to switch keys before it loses its link.
	confirmGrace = 10 * time.Second
)

// doubt notes that a handshake has failed, so that the node may have missed a rotation. It does not block.
func (k *keyKeeper) doubt() {
	if !k.doubted.Swap(true) {
		tasks.Poke(k.wake)
	}
}

func (k *keyKeeper) currentProblem() string {
	if p := k.problem.Load(); p != nil {
		return *p
	}
	return ""
}

func (k *keyKeeper) noteProblem(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); text != k.currentProblem() {
		k.problem.Store(&text)
		k.log.Warn("cannot catch up with the cluster's keys", "reason", text)
	}
}

// recordedKey returns the private half of the key that the ring has for this node, or nil.
func (k *keyKeeper) recordedKey() ed25519.PrivateKey {
	for _, key := range []ed25519.PrivateKey{k.creds.Key(), k.spare.Key} {
		if key != nil && k.ring().Nodes[k.cfg.ID].Key.Equal(key.Public()) {
			return key
		}
	}
	return nil
}

// catchUp installs the authority and the key that the ring has for this node, and reports whether the
// node uses them.
func (k *keyKeeper) catchUp(ctx context.Context) (current bool, err error) {
	r, a, key := k.ring(), k.creds.Authority(), k.recordedKey()
	switch sealed := r.Nodes[k.cfg.ID].Sealed; {
	case a.Generation() >= r.Generation() && (key == nil || key.Equal(k.creds.Key())):
		if k.doubted.Load() {
			err = k.inquire(ctx, nil)
		}
		return k.ring() == r, err
	case key == nil: // most nodes have signed that
		k.reportRemoval(datadir.NewNotMemberError(
			"node %d was removed or replaced, and the cluster has new keys", k.cfg.ID))
		return false, nil
	case a.Generation() == r.Generation() && a.Key != nil:
	case sealed != nil:
		if a, err = r.Charter().Unseal(sealed, key); err != nil {
			return false, err
		}
	default:
		return false, k.inquire(ctx, key)
	}
	err = k.install(a, key)
	return err == nil, err
}

// inquire asks peers for their charters, and follows those. If key is not nil, it also asks for the key
// of the authority, and installs that.
func (k *keyKeeper) inquire(ctx context.Context, key ed25519.PrivateKey) error {
	if time.Since(k.inquired) < inquiryPeriod {
		return nil
	}
	k.doubted.Store(false)
	var q identity.Inquiry
	if key != nil {
		q = identity.Inquiry{Node: k.cfg.ID, Offer: identity.NewOffer(k.cfg.ID, key, key)}
	}
	k.inquired = time.Now()
	ctx, cancel := context.WithTimeout(ctx, keysCallTimeout)
	defer cancel()
	replies, asked := k.askPeers(ctx, q)
	for range asked {
		reply, r := <-replies, k.ring()
		known := identity.Trust{Generation: r.Generation(), Witnesses: r.Witnesses()}
		if _, believed := known.Follow(reply.Charters, k.cfg.ID, *k.vouched.Load()); believed != nil {
			k.inquired = time.Time{}
			return k.store(identity.RingOf(believed), k.spare)
		}
		switch n := len(reply.Charters); {
		case n > 0 && reply.Charters[n-1].Generation > r.Generation() && !k.engine.Serving():
			k.noteProblem("a peer has new keys, for which too few of the nodes that this one knows vouch: " +
				"run dfs keys status on a node that serves, and dfs keys trust FINGERPRINT here")
		case key == nil:
		case reply.Refusal != "":
			k.noteProblem("the cluster has new keys, and a peer refuses to hand them over (%.200q): "+
				"unless this is an old copy of the node, run dfs node replace %d on another", reply.Refusal, k.cfg.ID)
		default:
			if a, err := r.Charter().Unseal(reply.Sealed, key); err == nil {
				return k.install(a, key)
			}
		}
	}
	return nil
}

// askPeers sends q to the peers that can be of help. The channel delivers one reply for each, which is zero
// after a failure.
func (k *keyKeeper) askPeers(ctx context.Context, q identity.Inquiry) (_ <-chan identity.InquiryReply, asked int) {
	peers := k.desiredPeers()
	replies := make(chan identity.InquiryReply, len(peers))
	for id, address := range peers {
		if q.Node == 0 && k.links.connected(id) || id == k.cfg.ID {
			continue // the registry brings the news of a peer with a link
		}
		asked++
		k.background.Go(func() {
			var reply identity.InquiryReply
			if nc, err := new(net.Dialer).DialContext(ctx, "tcp", address); err == nil {
				reply, _ = clientlink.Inquire(ctx, nc, q)
			}
			replies <- reply
		})
	}
	return replies, asked
}

// answerInquiry serves the one request of a connection that anybody may open.
func (k *keyKeeper) answerInquiry(nc net.Conn) {
	var reply identity.InquiryReply
	var q identity.Inquiry
	message, err := rpc.ReadRequest(nc, maxJoinRequest)
	if err == nil {
		q, err = clientlink.InquireMethod.Argument(message)
	}
	r := k.ring()
	reply.Charters = r.Charters
	switch {
	case err != nil || q.Node == 0:
	case !slices.Contains(k.admission.members(), q.Node): // the ring may not show that yet
		reply.Refusal = fmt.Sprintf("node %d is not a member", q.Node)
	default:
		var refused error
		if reply.Sealed, refused = r.Grant(k.creds.Authority(), q.Node, q.Offer); refused == nil {
			k.log.Info("handed the new keys to a node that had missed them", "peer", q.Node, "from", nc.RemoteAddr())
		} else if errs.KindOf(refused) == errs.AccessDenied {
			reply.Refusal = refused.Error()
		}
	}
	_ = rpc.Write(nc, rpc.Reply(reply, err)) // the sender asks again
}

// A checkedLink is what checkLinks knows about a link.
type checkedLink struct {
	conn    net.Conn
	cert    *x509.Certificate // from the handshake, or from the latest confirmation
	binding []byte
	failing time.Time // since when cert has not been good enough, or zero
}

// binding returns the channel binding of the link to a peer, or nil.
func (k *keyKeeper) binding(peer ids.NodeID) []byte {
	_, binding := identity.PeerOf(k.fab.Conn(peer))
	return binding
}

// checkLinks reports whether every link would pass a handshake now (ID9).
//
// Reconnecting would take all members out of the view at once. So a peer instead confirms over a new
// connection that the link is its own, by naming the link's channel binding. A link that is not
// confirmed is closed.
func (k *keyKeeper) checkLinks(ctx context.Context) (clean bool) {
	r, issuer := k.ring(), k.creds.Authority().Cert.RawSubject
	passes := func(peer ids.NodeID, l *checkedLink) bool { // a handshake has verified the signature
		key, _ := l.cert.PublicKey.(ed25519.PublicKey)
		return bytes.Equal(l.cert.RawIssuer, issuer) && r.Check(peer, key) == nil
	}
	before := k.checked
	k.checked = map[ids.NodeID]*checkedLink{}
	var confirming sync.WaitGroup
	for peer, address := range k.desiredPeers() {
		conn, l := k.fab.Conn(peer), before[peer]
		if l == nil || l.conn != conn {
			l = &checkedLink{conn: conn}
			if l.cert, l.binding = identity.PeerOf(conn); l.cert == nil { // none, or not encrypted
				continue
			}
		}
		key, _ := l.cert.PublicKey.(ed25519.PublicKey)
		switch k.checked[peer] = l; {
		case passes(peer, l):
		case bytes.Equal(l.cert.RawIssuer, issuer) && !r.Nodes[peer].Old.Equal(key): // never a key of that node
			k.closeLink(peer, l, r.Check(peer, key))
		default:
			confirming.Go(func() { k.confirm(ctx, peer, address, l) })
		}
	}
	confirming.Wait()
	clean = true
	for peer, l := range k.checked {
		clean = clean && passes(peer, l)
	}
	return clean
}

// confirm updates the certificate of a link, or closes the link if it is not the peer's.
func (k *keyKeeper) confirm(ctx context.Context, peer ids.NodeID, address string, l *checkedLink) {
	ctx, cancel := context.WithTimeout(ctx, keysCallTimeout)
	defer cancel()
	if l.failing.IsZero() {
		l.failing = time.Now()
	}
	var cert *x509.Certificate
	var binding []byte
	err := withPeer(ctx, k.creds, peer, address, func(ctx context.Context, nc net.Conn) (err error) {
		cert, _ = identity.PeerOf(nc)
		binding, err = bindingMethod.Call(ctx, rpc.Over(nc, maxMessage), rpc.None{})
		return err
	})
	switch {
	case err == nil && len(binding) > 0 && bytes.Equal(binding, l.binding):
		l.cert, l.failing = cert, time.Time{}
	case err == nil:
		k.closeLink(peer, l, errs.New(errs.AccessDenied, "the node has another link, or none"))
	case time.Since(l.failing) > confirmGrace:
		k.closeLink(peer, l, err)
	}
}

func (k *keyKeeper) closeLink(peer ids.NodeID, l *checkedLink, why error) {
	if k.fab.Conn(peer) == l.conn {
		k.log.Warn("closing a link that does not end at the present key of its node", "peer", peer, "reason", why)
		k.fab.Disconnect(peer, errs.New(errs.AccessDenied, "the link depends on a key that is being replaced"))
	}
}
