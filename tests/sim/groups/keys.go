package groups

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/internal/node/rotation"
	"dfs/shards/registry"
)

// rotations is what a run knows about its keys.
type rotations struct {
	enabled    bool
	generation int                         // the highest that any node has installed
	firstUsed  map[string]int              // for each public key, the generation under which its node began to use it
	installed  map[int]*identity.Authority // by generation
	handovers  int                         // keys that nodes have got from a peer
}

// keyFiles are the stored keys of a node.
type keyFiles struct {
	disaster  *disaster
	state     []byte // a datadir.KeyState in JSON
	authority *identity.Authority
	key       ed25519.PrivateKey
	cert      *x509.Certificate
}

// A keyHost is the rotation.Host of a node. In place of TLS, it looks at the credentials of the peer.
type keyHost struct {
	*rotation.Rotator
	p     *process
	creds *identity.Credentials
	links map[ids.NodeID]keyPair // what each peer has presented
}

// A keyPair stands for the certificate of a node.
type keyPair struct {
	authority *identity.Authority
	key       ed25519.PublicKey
}

func must[T any](value T, err error) T {
	if err != nil {
		fail("%v", err)
	}
	return value
}

// useKeys gives the nodes keys, and makes the operator rotate them now and then.
func (d *disaster) useKeys() {
	first := must(identity.NewAuthority("sim"))
	d.keys.enabled = true
	d.keys.firstUsed = map[string]int{}
	d.keys.installed = map[int]*identity.Authority{1: first}
	for _, id := range d.nodes {
		key := must(identity.NewKey())
		name := identity.Name{Cluster: "sim", Node: id, AdmittedAt: 1}
		cert := must(first.Issue(name, identity.PublicKey(key), epoch.Time()))
		state := must(json.Marshal(datadir.KeyState{Ring: new(identity.Ring)}))
		d.node(id).keyFiles = &keyFiles{d, state, first, key, cert}
	}
	d.repeat(d.duration/2, d.rotate)
	d.after(time.Second, d.vouch)
}

// rotate is dfs keys rotate on some node, with --absent for the nodes that are down.
func (d *disaster) rotate() {
	p := d.node(pick(d.rng, d.nodes...)).process
	ring, _ := registry.Get[identity.Ring](d.registry.entries, rotation.RingKey)
	if p == nil || len(ring.Nodes) < len(p.keys.Members()) { // no admission has recorded the first keys
		return
	}
	if ring.Generation() >= 6 { // with more charters, the value would not fit into the small rings of a run
		return
	}
	p.spawn(func() {
		ctx, cancel := p.scheduler().WithTimeout(context.Background(), time.Second)
		defer cancel()
		absent := slices.DeleteFunc(p.keys.Members(), p.keys.Runs)
		target, err := p.keys.Begin(ctx, p.registry, absent)
		d.note(p.id, "begins to rotate the keys to generation %d without %v: %v", target, absent, err)
	})
}

// vouch is dfs keys trust on each node whose status asks for it.
func (d *disaster) vouch() {
	for _, id := range d.nodes {
		if p := d.node(id).process; p != nil && strings.Contains(p.keys.Problem(), "dfs keys trust") {
			d.note(id, "is told to trust generation %d", d.newestKeys().Generation())
			p.keys.Vouch(d.newestKeys().Fingerprint())
			p.wake()
		}
	}
	d.after(time.Second, d.vouch)
}

// newestKeys returns the latest authority that a remaining node has stored.
func (d *disaster) newestKeys() (newest *identity.Authority) {
	for _, id := range d.nodes {
		if a := d.node(id).keyFiles.authority; newest == nil || a.Generation() > newest.Generation() {
			newest = a
		}
	}
	return newest
}

// unrotated describes what keeps the last rotation from being complete, if anything (GS31).
func (d *disaster) unrotated() error {
	if !d.keys.enabled {
		return nil
	}
	newest := d.newestKeys()
	for _, id := range d.nodes {
		p := d.node(id).process
		if p == nil {
			return fmt.Errorf("%s is down", name(id))
		}
		ring := p.keys.Ring()
		made := ring.Nodes[id]
		if ring.Next != nil || len(ring.Nodes) != len(d.nodes) || made.Done != newest.Generation() ||
			!made.Key.Equal(p.keys.creds.Key().Public()) || p.keys.Trust().Authority != newest.Fingerprint() {
			return fmt.Errorf("GS31: %s has keys of generation %d and a ring of %d instead of %d, which waits for %v; %s",
				name(id), p.keys.Trust().Generation, ring.Generation(), newest.Generation(), ring.Waiting(), p.keys.Problem())
		}
		if used, ok := d.keys.firstUsed[string(made.Key)]; ok && used < newest.Generation() {
			fail("GS31: %s is done with generation %d, and still has its key of generation %d", name(id), made.Done, used)
		}
	}
	return nil
}

// startKeys starts the node's rotator, with what its files hold.
func (p *process) startKeys() {
	f := p.keyFiles
	var state datadir.KeyState
	if err := json.Unmarshal(f.state, &state); err != nil {
		fail("%s cannot read its keys: %v", name(p.id), err)
	}
	h := &keyHost{p: p, links: map[ids.NodeID]keyPair{}}
	h.creds = must(identity.NewCredentials(f.authority, f.cert.Raw, f.key, p.clock.Time))
	h.Rotator = rotation.New(rotation.Config{
		Credentials: h.creds, State: state, Host: h, Logger: p.logger(), Scheduler: p.scheduler(),
	})
	f.disaster.keys.noteKey(f.authority, f.key)
	p.keys = h
	p.spawn(func() { h.Run(context.Background(), p.registry) })
}

// abandonRotation is the part of datadir.Recover that concerns the keys. f is nil if the run has none.
func (f *keyFiles) abandonRotation(node ids.NodeID) {
	if f == nil {
		return
	}
	var state datadir.KeyState
	if err := json.Unmarshal(f.state, &state); err != nil {
		fail("%s cannot read its keys: %v", name(node), err)
	}
	f.state = must(json.Marshal(state.Recovered(node, f.authority.Generation())))
}

// noteKey records the first authority under which a node has used a key.
func (r *rotations) noteKey(a *identity.Authority, key ed25519.PrivateKey) {
	if public := string(identity.PublicKey(key)); r.firstUsed[public] == 0 {
		r.firstUsed[public] = a.Generation()
	}
}

func (h *keyHost) SaveKeyState(s datadir.KeyState) (err error) {
	h.p.keyFiles.state, err = json.Marshal(s)
	h.mayCrash()
	return err
}

func (h *keyHost) InstallKeys(
	s datadir.KeyState, a *identity.Authority, key ed25519.PrivateKey, cert *x509.Certificate,
) error {
	f := h.p.keyFiles
	d := f.disaster
	isLost := d.turnedBack || d.recovered && d.newestKeys().Generation() < a.Generation()
	if other := d.keys.installed[a.Generation()]; other != nil && !other.Cert.Equal(a.Cert) && !isLost {
		fail("GS31: %s installs a second authority of generation %d", name(h.p.id), a.Generation())
	}
	d.keys.installed[a.Generation()] = a
	d.keys.generation = max(d.keys.generation, a.Generation())
	d.keys.noteKey(a, key)
	f.authority = a
	f.key = key
	f.cert = cert
	return h.SaveKeyState(s)
}

// mayCrash at times kills the node just after it has stored a step of a rotation.
func (h *keyHost) mayCrash() {
	d := h.p.keyFiles.disaster
	if d.aimed && h.Ring().Next != nil && d.rng.IntN(20) == 0 {
		d.after(d.delay(d.roundTrip()), func() { d.crashAll([]ids.NodeID{h.p.id}, true) })
	}
}

func (h *keyHost) Members() []ids.NodeID    { return h.p.root.Engine.Members() }
func (h *keyHost) Configured() []ids.NodeID { return h.Members() }
func (h *keyHost) Serving() bool            { return h.p.root.Engine.Serving() }
func (h *keyHost) IsLeader() bool           { return h.p.view.ID > 0 && h.p.view.Members[0].Node == h.p.id }

func (h *keyHost) Runs(id ids.NodeID) bool {
	_, linked := h.links[id]
	return linked || id == h.p.id
}

func (h *keyHost) OnRemoval(err error) { fail("GS31: %s is locked out: %v", name(h.p.id), err) }

// Inquire reaches the peers that run, also across a partition.
func (h *keyHost) Inquire(_ context.Context, q identity.Inquiry) iter.Seq[identity.InquiryReply] {
	return func(yield func(identity.InquiryReply) bool) {
		for _, id := range h.Members() {
			if id == h.p.id || q.Node == 0 && h.Runs(id) {
				continue
			}
			h.p.sleep(h.p.c.delay(4 * h.p.c.link))
			peer := h.p.c.node(id).process
			if peer == nil {
				continue
			}
			reply := peer.keys.Answer(q)
			if reply.Sealed != nil {
				h.p.keyFiles.disaster.keys.handovers++
			}
			if !yield(reply) {
				return
			}
		}
	}
}

func (h *keyHost) presented() keyPair {
	return keyPair{h.creds.Authority(), identity.PublicKey(h.creds.Key())}
}

// verify is one end's part of a handshake.
func (h *keyHost) verify(peer ids.NodeID, theirs keyPair) error {
	if !theirs.authority.Cert.Equal(h.creds.Authority().Cert) {
		return errs.New(errs.AccessDenied, "node %d has another authority", peer)
	}
	return h.Accept(peer, theirs.key, func() error { return nil })
}

// handshake returns what a peer presents, and fails unless each end accepts the other.
func (h *keyHost) handshake(id ids.NodeID) (keyPair, error) {
	peer := h.p.c.node(id).process
	if peer == nil {
		return keyPair{}, errs.Unavailable
	}
	theirs := peer.keys.presented()
	err := errors.Join(h.verify(id, theirs), peer.keys.verify(h.p.id, h.presented()))
	if err != nil {
		for _, end := range []*process{h.p, peer} {
			end.keys.Doubt()
			end.wake()
		}
	}
	return theirs, err
}

// shakeHands is the handshake of a new link. h is nil if the run has no keys.
func (h *keyHost) shakeHands(peer ids.NodeID) error {
	if h == nil {
		return nil
	}
	theirs, err := h.handshake(peer)
	if err == nil {
		h.links[peer] = theirs
		h.Wake()
	}
	return err
}

func (h *keyHost) onLinkDown(peer ids.NodeID) {
	if h != nil {
		delete(h.links, peer)
	}
}

// CheckLinks confirms the links from before a rotation with a further handshake. No link is a thief's.
func (h *keyHost) CheckLinks(context.Context) (clean bool) {
	clean = true
	for _, peer := range slices.Sorted(maps.Keys(h.links)) {
		if h.verify(peer, h.links[peer]) == nil {
			continue
		}
		if theirs, err := h.handshake(peer); err == nil {
			h.links[peer] = theirs
		} else {
			clean = false
		}
	}
	return clean
}
