package rotation

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"slices"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
)

const (
	// inquiryPeriod is the least time between two rounds of inquiries.
	inquiryPeriod = 500 * time.Millisecond
	// inquiryTimeout limits a round.
	inquiryTimeout = 2 * time.Second
)

// Doubt notes that a handshake has failed, so that the node may have missed a rotation. It does not block.
func (k *Rotator) Doubt() {
	if !k.doubted.Swap(true) {
		tasks.Poke(k.wake)
	}
}

// Vouch makes the node believe an authority that the operator has named, even without endorsements.
func (k *Rotator) Vouch(f identity.Fingerprint) {
	k.vouched.Store(&f)
	k.Doubt()
}

// Problem says why the node cannot catch up with the cluster's keys, and what to do, or returns "".
func (k *Rotator) Problem() string {
	if p := k.problem.Load(); p != nil {
		return *p
	}
	return ""
}

func (k *Rotator) noteProblem(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); text != k.Problem() {
		k.problem.Store(&text)
		k.log.Warn("cannot catch up with the cluster's keys", "reason", text)
	}
}

// recordedKey returns the private half of the key that the ring has for this node, or nil.
func (k *Rotator) recordedKey() ed25519.PrivateKey {
	for _, key := range []ed25519.PrivateKey{k.creds.Key(), k.spare.Key} {
		if key != nil && k.Ring().Nodes[k.self].Key.Equal(key.Public()) {
			return key
		}
	}
	return nil
}

// catchUp installs the authority and the key that the ring has for this node, and reports whether the
// node uses them.
func (k *Rotator) catchUp(ctx context.Context) (current bool, err error) {
	r := k.Ring()
	a := k.creds.Authority()
	key := k.recordedKey()
	switch sealed := r.Nodes[k.self].Sealed; {
	case a.Generation() >= r.Generation() && (key == nil || key.Equal(k.creds.Key())):
		if k.doubted.Load() {
			err = k.inquire(ctx, nil)
		}
		return k.Ring() == r, err
	case key == nil: // most nodes have signed that
		k.host.OnRemoval(datadir.NewNotMemberError(
			"node %d was removed or replaced, and the cluster has new keys", k.self))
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
func (k *Rotator) inquire(ctx context.Context, key ed25519.PrivateKey) error {
	if k.scheduler.Now() < k.nextInquiry {
		return nil
	}
	k.doubted.Store(false)
	var q identity.Inquiry
	if key != nil {
		q = identity.Inquiry{Node: k.self, Offer: identity.NewOffer(k.self, key, key)}
	}
	k.nextInquiry = k.scheduler.Now() + inquiryPeriod
	ctx, cancel := k.scheduler.WithTimeout(ctx, inquiryTimeout)
	defer cancel()
	for reply := range k.host.Inquire(ctx, q) {
		r := k.Ring()
		known := identity.Trust{Generation: r.Generation(), Witnesses: r.Witnesses()}
		vouched := append(slices.Clip(k.believed), *k.vouched.Load())
		if _, believed := known.Follow(reply.Charters, k.self, vouched...); believed != nil {
			k.nextInquiry = 0
			return k.store(identity.RingOf(believed), k.spare)
		}
		switch n := len(reply.Charters); {
		case n > 0 && reply.Charters[n-1].Generation > r.Generation() && !k.host.Serving():
			k.noteProblem("a peer has new keys, for which too few of the nodes that this one knows vouch: " +
				"run dfs keys status on a node that serves, and dfs keys trust FINGERPRINT here")
		case key == nil:
		case reply.Refusal != "":
			k.noteProblem("the cluster has new keys, and a peer refuses to hand them over (%.200q): "+
				"unless this is an old copy of the node, run dfs node replace %d on another", reply.Refusal, k.self)
		default:
			if a, err := r.Charter().Unseal(reply.Sealed, key); err == nil {
				return k.install(a, key)
			}
		}
	}
	return nil
}

// Answer returns the reply to an inquiry, which may come from anybody.
func (k *Rotator) Answer(q identity.Inquiry) identity.InquiryReply {
	r := k.Ring()
	reply := identity.InquiryReply{Charters: r.Charters}
	if q.Node == 0 {
		return reply
	}
	if !slices.Contains(k.host.Members(), q.Node) { // the ring may not show that yet
		reply.Refusal = fmt.Sprintf("node %d is not a member", q.Node)
		return reply
	}
	sealed, err := r.Grant(k.creds.Authority(), q.Node, q.Offer)
	reply.Sealed = sealed
	if errs.KindOf(err) == errs.AccessDenied {
		reply.Refusal = err.Error()
	}
	return reply
}
