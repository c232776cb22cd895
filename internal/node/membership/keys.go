package membership

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/internal/node/rotation"
)

const (
	// keysPollPeriod is how often a command looks at the progress of the keys.
	keysPollPeriod = 25 * time.Millisecond
	// rotationTimeout limits the command's wait. The rotation itself goes on.
	rotationTimeout = 40 * time.Second
	// clientsTimeout limits the command's wait for the clients that are mounted.
	clientsTimeout = 5 * time.Second
)

// A keyHost is the rotation.Host of a node: it gives the rotation.Rotator its files and connections.
type keyHost struct {
	*Manager
	*rotation.Rotator

	checked map[ids.NodeID]*checkedLink // belongs to CheckLinks
}

func newKeyHost(m *Manager, s datadir.KeyState) *keyHost {
	k := &keyHost{Manager: m}
	k.Rotator = rotation.New(rotation.Config{Credentials: m.creds, State: s, Host: k, Logger: m.log})
	return k
}

// accept implements identity.Credentials.Accept.
func (k *keyHost) accept(name identity.Name, key ed25519.PublicKey) error {
	return k.Accept(name.Node, key, func() error { return k.roster.Accept(name) })
}

// These methods implement rotation.Host.

func (k *keyHost) Members() []ids.NodeID                 { return k.admission.members() }
func (k *keyHost) Runs(node ids.NodeID) bool             { return k.admission.isRunning(node) }
func (k *keyHost) Serving() bool                         { return k.engine.Serving() }
func (k *keyHost) OnRemoval(err error)                   { k.reportRemoval(err) }
func (k *keyHost) SaveKeyState(s datadir.KeyState) error { return k.data.SaveKeyState(s) }

func (k *keyHost) Configured() (nodes []ids.NodeID) {
	for _, p := range k.admission.roster.All() {
		nodes = append(nodes, p.Node)
	}
	return nodes
}

func (k *keyHost) InstallKeys(
	s datadir.KeyState, a *identity.Authority, key ed25519.PrivateKey, cert *x509.Certificate,
) error {
	if err := k.roster.ForgetAdmissions(); err != nil {
		return err
	}
	return k.data.InstallKeys(s, a, key, cert)
}

// updateRing is updateClaims for the ring.
func (a *admission) updateRing(ctx context.Context, fn func(*identity.Ring) error) error {
	return a.wrapTimeout(ctx, rotation.Update(ctx, a.registry, fn))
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
	if m.standalone() {
		return nil, errStandalone(m.cfg)
	}
	ctx, cancel := context.WithTimeout(ctx, rotationTimeout)
	defer cancel()
	target, err := m.keys.Begin(ctx, m.admission.registry, absent)
	if err != nil {
		return nil, m.WrapTimeout(ctx, err)
	}
	m.log.Info("began to replace the keys", "generation", target)
	if !poll(ctx, func() bool { return m.keys.Ring().Reached(target, m.admission.isRunning) }) {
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
		if !tasks.Sleep(ctx, keysPollPeriod) {
			return false
		}
	}
	return true
}

func (k *keyHost) errUnfinished(target int) error {
	r := k.Ring()
	state := "the new keys are in force, but not on all nodes"
	if r.Generation() < target {
		state = "the old keys are still in force"
	}
	err := errs.New(errs.Unavailable, "%s: the rotation waits for %s", state, ids.Names(r.Waiting()))
	return hint.Add(err, "it goes on by itself when they run; to go on without them, run this command again")
}

// TrustAuthority handles control.TrustAuthority.
func (m *Manager) TrustAuthority(f identity.Fingerprint) error {
	if m.standalone() {
		return errStandalone(m.cfg)
	}
	m.keys.Vouch(f)
	ctx, cancel := context.WithTimeout(context.Background(), control.Timeout-time.Second)
	defer cancel()
	if poll(ctx, func() bool { return m.Trust().Authority == f }) {
		return nil
	}
	return hint.Add(errs.New(errs.Unavailable, "no node has handed over the authority %s", f.Short()),
		"compare the fingerprint with dfs keys status on a node that serves, and see dfs status here")
}

func (k *keyHost) status() *control.Keys {
	r := k.Ring()
	t := k.Rotator.Trust()
	st := &control.Keys{
		Authority: t.Authority.String(), Generation: t.Generation, Since: r.Since, Preparing: r.Next != nil,
		Problem: k.Problem(),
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
