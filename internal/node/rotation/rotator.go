package rotation

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"iter"
	"log/slog"
	"sync/atomic"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/shards/registry"
)

// RingKey is the registry key of the identity.Ring.
const RingKey = "keys"

func init() { registry.Declare[identity.Ring](RingKey) }

const (
	// retryDelay is the pause before a node repeats a step that it could not finish.
	retryDelay = 100 * time.Millisecond
	// updateTimeout limits a node's attempt to write its part to the ring.
	updateTimeout = 5 * time.Second
)

// A Host is the node of a Rotator.
type Host interface {
	// SaveKeyState and InstallKeys are the methods of datadir.Dir.
	SaveKeyState(datadir.KeyState) error
	InstallKeys(datadir.KeyState, *identity.Authority, ed25519.PrivateKey, *x509.Certificate) error

	// Members returns the nodes that are configured or joining.
	Members() []ids.NodeID
	// Configured returns the members that are not joining. A forced recovery removes only such members, so a joining
	// node may be lost and still be a member.
	Configured() []ids.NodeID
	// Runs reports whether a node is this one, or has a link to it.
	Runs(ids.NodeID) bool
	// IsLeader reports whether this node is the first member of the root group's last view.
	IsLeader() bool
	// Serving reports whether this node is in an open view of the root group.
	Serving() bool

	// CheckLinks reports whether every link would pass a handshake now (ID9). It closes those that
	// never will.
	CheckLinks(context.Context) (clean bool)
	// Inquire sends q to the peers, and yields their replies until ctx ends. It skips the peers with
	// a link if q asks for no key, because the registry brings their news.
	Inquire(ctx context.Context, q identity.Inquiry) iter.Seq[identity.InquiryReply]
	// OnRemoval is called when the charter in force has no key of this node.
	OnRemoval(error)
}

// Config configures a Rotator. All fields but the last are required.
type Config struct {
	Credentials *identity.Credentials // the Rotator replaces their keys
	State       datadir.KeyState      // as stored
	Host        Host
	Logger      *slog.Logger
	Scheduler   *tasks.Scheduler // nil except in a simulator
}

// A Rotator keeps the keys of one node current. It is safe for concurrent use.
type Rotator struct {
	self      ids.NodeID
	creds     *identity.Credentials
	host      Host
	log       *slog.Logger
	scheduler *tasks.Scheduler

	wake    chan struct{} // makes Run take a step; capacity 1
	doubted atomic.Bool   // see Doubt

	known   atomic.Pointer[identity.Ring] // is stored; never nil
	trust   atomic.Pointer[identity.Trust]
	vouched atomic.Pointer[identity.Fingerprint] // see Vouch; never nil
	problem atomic.Pointer[string]               // why the node cannot catch up, or nil

	// These belong to Run.
	registry    *registry.Client
	spare       identity.Spare
	believed    []identity.Fingerprint // see datadir.KeyState
	installing  func() error           // repeats an installation that has failed
	nextInquiry time.Duration          // on the scheduler's clock
}

// New returns a rotator that changes nothing until Run.
func New(cfg Config) *Rotator {
	k := &Rotator{
		self: cfg.Credentials.Name.Node, creds: cfg.Credentials, host: cfg.Host, log: cfg.Logger,
		scheduler: cfg.Scheduler, wake: make(chan struct{}, 1), spare: cfg.State.Spare, believed: cfg.State.Believed,
	}
	k.vouched.Store(new(identity.Fingerprint))
	k.publish(cfg.State.Ring)
	return k
}

// Ring returns the latest ring that this node knows. The caller must not modify it.
func (k *Rotator) Ring() *identity.Ring { return k.known.Load() }

// Trust returns what clients must know about the cluster's keys.
func (k *Rotator) Trust() identity.Trust { return *k.trust.Load() }

func (k *Rotator) publish(r *identity.Ring) {
	a := k.creds.Authority()
	t := identity.Trust{Authority: a.Fingerprint(), Generation: a.Generation()}
	if t.Generation == r.Generation() {
		t.Witnesses = r.Witnesses()
	}
	k.known.Store(r)
	k.trust.Store(&t)
}

// Accept fails if a peer with a valid certificate for key must not have a link. It calls admitted, which
// checks the time of the peer's admission, only outside a rotation: a recorded key outranks a time.
func (k *Rotator) Accept(peer ids.NodeID, key ed25519.PublicKey, admitted func() error) error {
	r := k.Ring()
	if r.Generation() > k.creds.Authority().Generation() {
		return errs.New(errs.Unavailable, "node %d is replacing its keys", k.self)
	}
	if err := r.Check(peer, key); err != nil || r.Next != nil {
		return err
	}
	return admitted()
}

// Wake tells Run that the view or the links have changed. It does not block.
func (k *Rotator) Wake() { tasks.Poke(k.wake) }

// Run takes a step whenever one may be due, until ctx ends.
func (k *Rotator) Run(ctx context.Context, client *registry.Client) {
	k.registry = client
	failing := false
	for ctx.Err() == nil {
		snapshot, changed := client.Snapshot()
		again, err := k.step(ctx, snapshot)
		if err != nil && ctx.Err() == nil && !failing {
			k.log.Warn("failed to update the keys; retrying", "reason", err)
		}
		failing = err != nil
		var retry time.Duration
		if failing {
			retry = 10 * retryDelay // the disk may be full
		} else if again {
			retry = retryDelay
		}
		k.scheduler.Select(ctx, retry, changed, k.wake, nil)
	}
}

// step brings the node up to date with the ring, and then the ring with the node. It reports whether it
// is waiting for something that will not wake Run. snapshot is nil until there has been a quorum.
func (k *Rotator) step(ctx context.Context, snapshot registry.Snapshot) (again bool, err error) {
	if k.installing != nil {
		if err := k.installing(); err != nil {
			return true, err
		}
	}
	if r, ok := registry.Get[identity.Ring](snapshot, RingKey); ok && !k.isVoid(&r, k.Ring()) {
		if err := k.store(&r, k.spare); err != nil {
			return true, err
		}
	}
	if current, err := k.catchUp(ctx); err != nil || !current {
		return true, err
	}
	if k.host.Serving() {
		k.problem.Store(nil)
	}
	if !k.host.CheckLinks(ctx) {
		return true, nil
	}
	if snapshot != nil {
		again, err = k.contribute(ctx, snapshot)
	}
	return again || k.doubted.Load(), err
}

// isVoid reports whether the node must correct the ring in the registry, and not follow it. Only dfs node recover
// causes that: it has turned the registry back, or the keys of the registered authority are lost.
func (k *Rotator) isVoid(registered, own *identity.Ring) bool {
	return registered.Generation() < own.Generation() || registered.IsOrphaned(own.Generation(), k.host.Configured())
}

// store makes a ring and a spare key durable, and then the node's own.
func (k *Rotator) store(r *identity.Ring, spare identity.Spare) error {
	if spare.Purpose == k.spare.Purpose && bytes.Equal(encodeRing(r), encodeRing(k.Ring())) {
		return nil
	}
	state := datadir.KeyState{Ring: r, Spare: spare}
	if r.Generation() == k.Ring().Generation() { // a later authority has ended the trust in forgotten ones
		state.Believed = k.believed
	}
	if err := k.host.SaveKeyState(state); err != nil {
		return err
	}
	k.believed = state.Believed
	k.spare = spare
	k.publish(r)
	return nil
}

func encodeRing(r *identity.Ring) []byte {
	b, _ := json.Marshal(r) // it has no field that could fail
	return b
}

func cloneRing(r *identity.Ring) *identity.Ring {
	clone := new(identity.Ring)
	_ = json.Unmarshal(encodeRing(r), clone)
	return clone
}

// install switches the node to an authority and a key.
func (k *Rotator) install(a *identity.Authority, key ed25519.PrivateKey) error {
	cert, err := a.Issue(k.creds.Name, identity.PublicKey(key), k.creds.Clock())
	if err != nil {
		return err
	}
	k.installing = func() error {
		if err := k.host.InstallKeys(datadir.KeyState{Ring: k.Ring()}, a, key, cert); err != nil {
			return err
		}
		k.creds.Replace(a, key, cert)
		k.spare = identity.Spare{}
		k.installing = nil
		k.publish(k.Ring())
		k.problem.Store(nil)
		k.log.Info("installed new keys", "authority", a.Fingerprint().Short(), "generation", a.Generation())
		return nil
	}
	return k.installing()
}

// contribute writes this node's part to the ring, and the leader's if it is the leader.
func (k *Rotator) contribute(ctx context.Context, snapshot registry.Snapshot) (again bool, err error) {
	seen := k.Ring() // the links were checked against it
	if purpose := seen.Purpose(k.self); purpose != "" && purpose != k.spare.Purpose {
		key, err := identity.NewKey()
		if err == nil {
			err = k.store(seen, identity.Spare{Key: key, Purpose: purpose})
		}
		if err != nil {
			return true, err
		}
	}
	change := func(r *identity.Ring) error {
		if configured := k.host.Configured(); r.IsOrphaned(seen.Generation(), configured) {
			r.Rewind(seen.Generation(), configured)
			return nil // the next step checks the links against the result
		}
		if r.Generation() < seen.Generation() {
			*r = *cloneRing(seen)
		}
		if r.Generation() != seen.Generation() || r.Purpose(k.self) != seen.Purpose(k.self) {
			return nil // the next step sees the change
		}
		r.Contribute(k.self, k.creds.Key(), k.spare)
		if !k.host.IsLeader() {
			return nil
		}
		r.Prune(k.host.Members())
		return r.Advance(k.creds.Authority())
	}
	trial, _ := registry.Get[identity.Ring](snapshot, RingKey)
	if err := change(&trial); err != nil || bytes.Equal(encodeRing(&trial), snapshot[RingKey].Value) {
		return false, err
	}
	if !k.host.Serving() {
		return true, nil
	}
	switch registered, _ := registry.Get[identity.Ring](snapshot, RingKey); {
	case registered.Generation() > trial.Generation():
		k.log.Warn("the keys of the last rotation are lost, so the earlier ones are valid again; run dfs keys rotate")
	case registered.Generation() == trial.Generation() && registered.Next != nil && trial.Next == nil:
		k.log.Warn("all nodes that took part in the rotation of the keys are gone; run dfs keys rotate again")
	}
	ctx, cancel := k.scheduler.WithTimeout(ctx, updateTimeout)
	defer cancel()
	return false, Update(ctx, k.registry, change)
}

// Update changes the ring in the registry atomically. fn may be called several times.
func Update(ctx context.Context, client *registry.Client, fn func(*identity.Ring) error) error {
	return registry.Update(ctx, client, RingKey, func(r *identity.Ring) (*identity.Ring, error) {
		if r == nil {
			r = new(identity.Ring)
		}
		return r, fn(r)
	})
}

// Begin starts a rotation, and returns the generation that it will put in force. absent are the nodes that do
// not run, and for which the operator vouches. It fails like identity.Ring.Begin.
func (k *Rotator) Begin(ctx context.Context, client *registry.Client, absent []ids.NodeID) (target int, _ error) {
	id := rand.Text()
	err := Update(ctx, client, func(r *identity.Ring) error {
		r.Prune(k.host.Members())
		if len(r.Witnesses()) == 0 { // the first node has only just started
			r.Contribute(k.self, k.creds.Key(), identity.Spare{})
		}
		target = r.Generation() + 1
		return r.Begin(id, k.host.Runs, absent, k.creds.Clock())
	})
	return target, err
}
