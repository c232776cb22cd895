package membership

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/shards/registry"
)

const (
	// ringKey is the registry key of the identity.Ring.
	ringKey = "keys"
	// keysRetryDelay is the pause before a node repeats a step of a rotation that it could not finish.
	keysRetryDelay = 100 * time.Millisecond
	// rotationTimeout limits the command's wait. The rotation itself goes on.
	rotationTimeout = 40 * time.Second
	// clientsTimeout limits the command's wait for the clients that are mounted.
	clientsTimeout = 5 * time.Second
)

// A keyKeeper does a node's part of the rotations that package identity describes. identity.Ring
// decides; the keeper stores, sends and waits.
type keyKeeper struct {
	*Manager
	wake    chan struct{} // makes run take a step; capacity 1
	doubted atomic.Bool   // see doubt

	known   atomic.Pointer[identity.Ring] // is stored; never nil
	trust   atomic.Pointer[identity.Trust]
	vouched atomic.Pointer[identity.Fingerprint] // see TrustAuthority; never nil
	problem atomic.Pointer[string]               // why the node cannot catch up, or nil

	// These belong to run.
	spare      identity.Spare
	installing func() error // repeats an installation that has failed
	inquired   time.Time
	checked    map[ids.NodeID]*checkedLink
}

func newKeyKeeper(m *Manager, s datadir.KeyState) *keyKeeper {
	k := &keyKeeper{Manager: m, wake: make(chan struct{}, 1), spare: s.Spare}
	k.vouched.Store(new(identity.Fingerprint))
	k.publish(s.Ring)
	return k
}

// ring returns the latest ring that this node knows. The caller must not modify it.
func (k *keyKeeper) ring() *identity.Ring { return k.known.Load() }

func (k *keyKeeper) publish(r *identity.Ring) {
	a := k.creds.Authority()
	t := identity.Trust{Authority: a.Fingerprint(), Generation: a.Generation()}
	if t.Generation == r.Generation() {
		t.Witnesses = r.Witnesses()
	}
	k.known.Store(r)
	k.trust.Store(&t)
}

// accept implements identity.Credentials.Accept.
func (k *keyKeeper) accept(name identity.Name, key ed25519.PublicKey) error {
	r := k.ring()
	if r.Generation() > k.creds.Authority().Generation() {
		return errs.New(errs.Unavailable, "node %d is replacing its keys", k.cfg.ID)
	}
	if err := r.Check(name.Node, key); err != nil || r.Next != nil { // a recorded key outranks a time
		return err
	}
	return k.roster.Accept(name)
}

// run takes a step whenever one may be due, until ctx ends.
func (k *keyKeeper) run(ctx context.Context) {
	var revisions [2]uint64
	var retry <-chan time.Time
	failing := false
	for due := true; ; {
		snapshot, changed := k.admission.registry.Snapshot()
		if now := [2]uint64{snapshot[ringKey].Revision, snapshot[claimsKey].Revision}; due || now != revisions {
			revisions, retry = now, nil
			again, err := k.step(ctx, snapshot)
			if err != nil {
				retry = time.After(10 * keysRetryDelay) // the disk may be full
			} else if again {
				retry = time.After(keysRetryDelay)
			}
			if err != nil && ctx.Err() == nil && !failing {
				k.log.Warn("failed to update the keys; retrying", "reason", err)
			}
			failing = err != nil
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
			due = false
		case <-k.wake:
			due = true
		case <-retry:
			due = true
		}
	}
}

// step brings the node up to date with the ring, and then the ring with the node. It reports whether it
// is waiting for something that will not wake run. snapshot is nil until there has been a quorum.
func (k *keyKeeper) step(ctx context.Context, snapshot registry.Snapshot) (again bool, err error) {
	if k.installing != nil {
		if err := k.installing(); err != nil {
			return true, err
		}
	}
	if r, ok := registry.Get[identity.Ring](snapshot, ringKey); ok && r.Generation() >= k.ring().Generation() {
		if err := k.store(&r, k.spare); err != nil {
			return true, err
		}
	}
	if current, err := k.catchUp(ctx); err != nil || !current {
		return true, err
	}
	if k.engine.Serving() {
		k.problem.Store(nil)
	}
	if !k.checkLinks(ctx) {
		return true, nil
	}
	if snapshot != nil {
		again, err = k.contribute(ctx, snapshot)
	}
	return again || k.doubted.Load(), err
}

// store makes a ring and a spare key durable, and then the node's own.
func (k *keyKeeper) store(r *identity.Ring, spare identity.Spare) error {
	if spare.Purpose == k.spare.Purpose && bytes.Equal(encodeRing(r), encodeRing(k.ring())) {
		return nil
	}
	if err := k.data.SaveKeyState(datadir.KeyState{Ring: r, Spare: spare}); err != nil {
		return err
	}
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
func (k *keyKeeper) install(a *identity.Authority, key ed25519.PrivateKey) error {
	cert, err := a.Issue(k.creds.Name, identity.PublicKey(key), k.clock.Time())
	if err != nil {
		return err
	}
	k.installing = func() error {
		if err := k.roster.ForgetAdmissions(); err != nil {
			return err
		}
		if err := k.data.InstallKeys(datadir.KeyState{Ring: k.ring()}, a, key, cert); err != nil {
			return err
		}
		k.creds.Replace(a, key, cert)
		k.spare, k.installing = identity.Spare{}, nil
		k.publish(k.ring())
		k.problem.Store(nil)
		k.log.Info("installed new keys", "authority", a.Fingerprint().Short(), "generation", a.Generation())
		return nil
	}
	return k.installing()
}

// contribute writes this node's part to the ring, and the leader's if it is the leader.
func (k *keyKeeper) contribute(ctx context.Context, snapshot registry.Snapshot) (again bool, err error) {
	seen := k.ring() // the links were checked against it
	if purpose := seen.Purpose(k.cfg.ID); purpose != "" && purpose != k.spare.Purpose {
		key, err := identity.NewKey()
		if err == nil {
			err = k.store(seen, identity.Spare{Key: key, Purpose: purpose})
		}
		if err != nil {
			return true, err
		}
	}
	change := func(r *identity.Ring) error {
		if r.Generation() < seen.Generation() { // dfs node recover has turned the registry back
			*r = *cloneRing(seen)
		}
		if r.Generation() != seen.Generation() || r.Purpose(k.cfg.ID) != seen.Purpose(k.cfg.ID) {
			return nil // the next step sees the change
		}
		r.Contribute(k.cfg.ID, k.creds.Key(), k.spare)
		if !k.IsLeader() {
			return nil
		}
		r.Prune(k.admission.members())
		return r.Advance(k.creds.Authority())
	}
	trial, _ := registry.Get[identity.Ring](snapshot, ringKey)
	if err := change(&trial); err != nil || bytes.Equal(encodeRing(&trial), snapshot[ringKey].Value) {
		return false, err
	}
	if !k.engine.Serving() {
		return true, nil
	}
	ctx, cancel := context.WithTimeout(ctx, messageTimeout)
	defer cancel()
	return false, k.admission.updateRing(ctx, change)
}

// updateRing is updateClaims for the ring.
func (a *admission) updateRing(ctx context.Context, fn func(*identity.Ring) error) error {
	return a.wrapTimeout(ctx, registry.Update(ctx, a.registry, ringKey, func(r *identity.Ring) (*identity.Ring, error) {
		if r == nil {
			r = new(identity.Ring)
		}
		return r, fn(r)
	}))
}

// members returns the nodes that are joining or configured.
func (a *admission) members() (all []ids.NodeID) {
	for _, c := range a.claims().open() { // first: a node may be promoted concurrently
		all = append(all, c.Node)
	}
	for _, p := range a.roster.All() {
		all = append(all, p.Node)
	}
	return all
}

// RotateKeys handles control.RotateKeys. It returns when all nodes that run use the new authority.
func (m *Manager) RotateKeys(ctx context.Context, absent []ids.NodeID) (*control.Keys, error) {
	if m.keys == nil {
		return nil, m.errStatic()
	}
	ctx, cancel := context.WithTimeout(ctx, rotationTimeout)
	defer cancel()
	id, target := rand.Text(), 0
	err := m.admission.updateRing(ctx, func(r *identity.Ring) error {
		r.Prune(m.admission.members())
		if len(r.Witnesses()) == 0 { // the first node has only just started
			r.Contribute(m.cfg.ID, m.creds.Key(), identity.Spare{})
		}
		target = r.Generation() + 1
		return r.Begin(id, m.admission.isRunning, absent, m.clock.Time())
	})
	if err != nil {
		return nil, err
	}
	m.log.Info("began to replace the keys", "generation", target)
	if !poll(ctx, func() bool { return m.keys.ring().Reached(target, m.admission.isRunning) }) {
		return nil, m.keys.errUnfinished(target)
	}
	ctx, cancel = context.WithTimeout(ctx, clientsTimeout)
	defer cancel()
	mounted := func(c control.Client) bool { return c.State == control.ClientMounted }
	poll(ctx, func() bool { return m.clients == nil || !slices.ContainsFunc(m.clients.Behind(), mounted) })
	keys := m.keys.status()
	m.AddClientsBehind(keys)
	return keys, nil
}

// poll reports whether done has returned true before ctx ended.
func poll(ctx context.Context, done func() bool) bool {
	for !done() {
		if !tasks.Sleep(ctx, keysRetryDelay/4) {
			return false
		}
	}
	return true
}

func (k *keyKeeper) errUnfinished(target int) error {
	r, state := k.ring(), "the new keys are in force, but not on all nodes"
	if r.Generation() < target {
		state = "the old keys are still in force"
	}
	err := errs.New(errs.Unavailable, "%s: the rotation waits for %s", state, ids.Names(r.Waiting()))
	return hint.Add(err, "it goes on by itself when they run; to go on without them, run this command again")
}

// TrustAuthority handles control.TrustAuthority.
func (m *Manager) TrustAuthority(f identity.Fingerprint) error {
	if m.keys == nil {
		return m.errStatic()
	}
	m.keys.vouched.Store(&f)
	m.keys.doubt()
	ctx, cancel := context.WithTimeout(context.Background(), control.Timeout-time.Second)
	defer cancel()
	if poll(ctx, func() bool { return m.Trust().Authority == f }) {
		return nil
	}
	return hint.Add(errs.New(errs.Unavailable, "no node has handed over the authority %s", f.Short()),
		"compare the fingerprint with dfs keys status on a node that serves, and see dfs status here")
}

func (k *keyKeeper) status() *control.Keys {
	r, t := k.ring(), k.trust.Load()
	st := &control.Keys{
		Authority: t.Authority.String(), Generation: t.Generation, Since: r.Since, Preparing: r.Next != nil,
		Problem: k.currentProblem(),
	}
	if st.Preparing || r.Generation() > 1 {
		st.Nodes = r.Waiting()
	}
	return st
}

// AddClientsBehind fills in the clients of keys, which may be nil.
func (m *Manager) AddClientsBehind(keys *control.Keys) {
	if keys != nil && keys.Generation > 1 && m.clients != nil {
		for _, c := range m.clients.Behind() {
			keys.Clients = append(keys.Clients, c.Number)
		}
	}
}
