package membership

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"iter"
	"net"
	"sync"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
)

const (
	// keysCallTimeout limits the request for a binding.
	keysCallTimeout = 2 * time.Second
	// confirmGrace is how long a peer has to switch keys before it loses its link.
	confirmGrace = 10 * time.Second
)

// Inquire implements rotation.Host.
func (k *keyHost) Inquire(ctx context.Context, q identity.Inquiry) iter.Seq[identity.InquiryReply] {
	peers := k.desiredPeers()
	replies := make(chan identity.InquiryReply, len(peers)) // a reply is zero after a failure
	asked := 0
	for id, address := range peers {
		if q.Node == 0 && k.links.connected(id) || id == k.cfg.ID {
			continue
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
	return func(yield func(identity.InquiryReply) bool) {
		for range asked {
			if !yield(<-replies) {
				return
			}
		}
	}
}

// answerInquiry serves the one request of a connection that anybody may open.
func (k *keyHost) answerInquiry(nc net.Conn) {
	var reply identity.InquiryReply
	var q identity.Inquiry
	message, err := rpc.ReadRequest(nc, maxJoinRequest)
	if err == nil {
		q, err = clientlink.InquireMethod.Argument(message)
	}
	if err == nil {
		reply = k.Answer(q)
	}
	if reply.Sealed != nil {
		k.log.Info("handed the new keys to a node that had missed them", "peer", q.Node, "from", nc.RemoteAddr())
	}
	_ = rpc.Write(nc, rpc.Reply(reply, err)) // the sender asks again
}

// A checkedLink is what CheckLinks knows about a link.
type checkedLink struct {
	conn    net.Conn
	cert    *x509.Certificate // from the handshake, or from the latest confirmation
	binding []byte
	failing time.Time // since when cert has not been good enough, or zero
}

// binding returns the channel binding of the link to a peer, or nil.
func (k *keyHost) binding(peer ids.NodeID) []byte {
	_, binding := identity.PeerOf(k.fab.Conn(peer))
	return binding
}

// CheckLinks reports whether every link would pass a handshake now (ID9).
//
// Reconnecting would take all members out of the view at once. So a peer instead confirms over a new
// connection that the link is its own, by naming the link's channel binding. A link that is not
// confirmed is closed.
func (k *keyHost) CheckLinks(ctx context.Context) (clean bool) {
	r := k.Ring()
	issuer := k.creds.Authority().Cert.RawSubject
	passes := func(peer ids.NodeID, l *checkedLink) bool { // a handshake has verified the signature
		key, _ := l.cert.PublicKey.(ed25519.PublicKey)
		return bytes.Equal(l.cert.RawIssuer, issuer) && r.Check(peer, key) == nil
	}
	before := k.checked
	k.checked = map[ids.NodeID]*checkedLink{}
	var confirming sync.WaitGroup
	for peer, address := range k.desiredPeers() {
		conn := k.fab.Conn(peer)
		l := before[peer]
		if l == nil || l.conn != conn {
			l = &checkedLink{conn: conn}
			l.cert, l.binding = identity.PeerOf(conn)
			if l.cert == nil { // none, or not encrypted
				continue
			}
		}
		key, _ := l.cert.PublicKey.(ed25519.PublicKey)
		k.checked[peer] = l
		switch {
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
func (k *keyHost) confirm(ctx context.Context, peer ids.NodeID, address string, l *checkedLink) {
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
		l.cert = cert
		l.failing = time.Time{}
	case err == nil:
		k.closeLink(peer, l, errs.New(errs.AccessDenied, "the node has another link, or none"))
	case time.Since(l.failing) > confirmGrace:
		k.closeLink(peer, l, err)
	}
}

func (k *keyHost) closeLink(peer ids.NodeID, l *checkedLink, why error) {
	if k.fab.Conn(peer) == l.conn {
		k.log.Warn("closing a link that does not end at the present key of its node", "peer", peer, "reason", why)
		k.fab.Disconnect(peer, errs.New(errs.AccessDenied, "the link depends on a key that is being replaced"))
	}
}
