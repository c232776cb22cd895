package identity

import (
	"crypto/ed25519"
	"maps"
	"slices"
	"strconv"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

// maxCharters is the number of rotations that a node or a client can miss and still follow.
const maxCharters = 16

// A Ring is the replicated record of a cluster's keys. Its methods make all decisions of a rotation,
// and do no I/O. It holds nothing that a reader of the log could use (ID7). The zero value is the ring
// of a new cluster.
type Ring struct {
	Nodes    map[ids.NodeID]NodeKey `json:"nodes,omitempty"`    // the members, and the nodes that are joining
	Charters []Charter              `json:"charters,omitempty"` // the last one is in force
	Next     *Rotation              `json:"next,omitempty"`     // nil unless a rotation is being prepared
	Since    time.Time              `json:"since,omitzero"`     // when the latest rotation began
}

// A NodeKey is the record of one node. Made and Done are generations.
type NodeKey struct {
	Key  ed25519.PublicKey `json:"key"`
	Made int               `json:"made"` // the authority for which Key was made
	// Done is the latest authority that the node has used with a key made for it, and with no link
	// that depends on an earlier one. It is 0 until the node has started.
	Done   int    `json:"done,omitempty"`
	Sealed []byte `json:"sealed,omitempty"` // the authority's key, until the node is done

	// A node that has missed a rotation replaces its key afterwards. Old is then the key from before, and
	// Handover its offer of Key.
	Old      ed25519.PublicKey `json:"old,omitempty"`
	Handover Offer             `json:"handover,omitzero"`
}

// A Rotation is an authority that is not in force yet.
type Rotation struct {
	ID     string                `json:"id"`               // random
	Absent []ids.NodeID          `json:"absent,omitempty"` // these nodes take no part
	Offers map[ids.NodeID]Offer  `json:"offers,omitempty"`
	Draft  *Charter              `json:"draft,omitempty"`  // nil until all others have made offers
	Sealed map[ids.NodeID][]byte `json:"sealed,omitempty"` // the key of Draft, for each offer
}

// ErrRotating is the errs.AccessDenied error for a node that wants to join during a rotation.
var ErrRotating = hint.Add(errs.New(errs.AccessDenied, "the cluster is replacing its certificate authority"),
	"finish that with dfs keys rotate, and then create a new token")

// RingOf returns the ring of a node that knows only charters, the last of which it believes.
func RingOf(charters []Charter) *Ring {
	r := &Ring{Charters: charters}
	last := &charters[len(charters)-1]
	for node, key := range last.Keys {
		put(&r.Nodes, node, NodeKey{Key: key, Made: last.Generation - 1, Done: last.Generation - 1})
	}
	return r
}

func put[V any](m *map[ids.NodeID]V, node ids.NodeID, value V) {
	if *m == nil {
		*m = map[ids.NodeID]V{}
	}
	(*m)[node] = value
}

// Charter returns the charter that is in force, or nil before the first rotation.
func (r *Ring) Charter() *Charter {
	if len(r.Charters) == 0 {
		return nil
	}
	return &r.Charters[len(r.Charters)-1]
}

// Generation returns that of the authority that is in force.
func (r *Ring) Generation() int {
	if c := r.Charter(); c != nil {
		return c.Generation
	}
	return 1
}

// Reachable returns the ring with which a node continues after a forced recovery. generation is that of the authority
// which the node has installed.
//
// A node that has missed a rotation first learns the new charter, and then asks a peer for the key. All nodes with
// that key may be lost in between. The node would then refuse every link for ever, so it forgets the charters whose
// keys it cannot get by itself.
//
// Another survivor may have those keys, and the ring no longer names the nodes that have endorsed them. So believed has
// the authorities of the forgotten charters, which the node may follow again without endorsements.
func (r *Ring) Reachable(node ids.NodeID, generation int) (_ *Ring, believed []Fingerprint) {
	if r.Generation() <= generation || r.Nodes[node].Sealed != nil {
		return r, nil
	}
	var charters []Charter
	for _, c := range r.Charters {
		if c.Generation <= generation {
			charters = append(charters, c)
		} else if a, ok := c.authority(); ok {
			believed = append(believed, a.Fingerprint())
		}
	}
	if len(charters) == 0 {
		return new(Ring), believed
	}
	return RingOf(charters), believed
}

// IsOrphaned reports whether the ring has a later authority than that of the given generation, and records for none of
// members that the node has the key of that authority or can unseal it. A node gets a key of its own for an authority
// only together with that of the authority.
//
// Suppose that a node has missed a rotation, and then receives the new ring through a link from before. All nodes
// with the new key are lost before it has asked for that key. After the forced recovery, the registry has a ring that
// no survivor can follow.
func (r *Ring) IsOrphaned(generation int, members []ids.NodeID) bool {
	return r.Generation() > generation && !slices.ContainsFunc(members, func(node ids.NodeID) bool {
		return r.Nodes[node].Made == r.Generation()
	})
}

// Rewind takes an orphaned ring back to the latest authority whose key is known to exist: that of the given generation,
// or a later one that one of members has used. It drops a rotation that is being prepared.
//
// The nodes keep their recorded keys. Those in the earlier charter may have been replaced since, and whoever has a copy
// of an old disk must not get the authority's key.
func (r *Ring) Rewind(generation int, members []ids.NodeID) {
	for _, node := range members {
		generation = max(generation, r.Nodes[node].Done)
	}
	r.Charters = slices.DeleteFunc(r.Charters, func(c Charter) bool { return c.Generation > generation })
	r.Next = nil
	for node, n := range r.Nodes {
		if n.Made > r.Generation() {
			n.Made = r.Generation()
			n.Done = min(n.Done, n.Made)
			n.Sealed = nil
			r.Nodes[node] = n
		}
	}
}

// Witnesses returns the nodes that have started, with their keys.
func (r *Ring) Witnesses() (all []Witness) {
	for _, node := range slices.Sorted(maps.Keys(r.Nodes)) {
		if n := r.Nodes[node]; n.Done > 0 {
			all = append(all, Witness{node, n.Key})
		}
	}
	return all
}

// Admit records the key of a node whose token is from an authority of the given generation. It fails
// with ErrRotating if that is being replaced, or has been.
func (r *Ring) Admit(node ids.NodeID, key ed25519.PublicKey, generation int) error {
	if r.Next != nil || generation != r.Generation() {
		return ErrRotating
	}
	if !r.Nodes[node].Key.Equal(key) {
		put(&r.Nodes, node, NodeKey{Key: key, Made: generation})
	}
	return nil
}

// Check fails with errs.AccessDenied if a node must not use key, although it has a certificate for it.
// During a rotation a certificate proves nothing, so only recorded keys pass (ID9).
func (r *Ring) Check(node ids.NodeID, key ed25519.PublicKey) error {
	switch n := r.Nodes[node]; {
	case len(key) != ed25519.PublicKeySize: // it would equal a key that the node does not have
		return errs.New(errs.AccessDenied, "the certificate of node %d is not for an Ed25519 key", node)
	case n.Old.Equal(key) && n.Done >= n.Made:
		return errs.New(errs.AccessDenied, "node %d has replaced that key: this is a copy of its old disk", node)
	case r.Next != nil && !n.Key.Equal(key) && !n.Old.Equal(key):
		return errs.New(errs.AccessDenied,
			"the certificate is not for the key that the cluster has recorded for node %d", node)
	}
	return nil
}

// Prune forgets the nodes that are not members. If one of them could read the key of the draft, it
// drops the draft.
func (r *Ring) Prune(members []ids.NodeID) {
	for node := range r.Nodes {
		if slices.Contains(members, node) {
			continue
		}
		delete(r.Nodes, node)
		if next := r.Next; next != nil {
			delete(next.Offers, node)
			next.Draft = nil
			next.Sealed = nil
		}
	}
}

// Begin starts a rotation, in place of any that is being prepared. A node that does not run will get
// the new key on proof of its old one, so the operator must vouch for it by listing it in absent.
func (r *Ring) Begin(id string, runs func(ids.NodeID) bool, absent []ids.NodeID, now time.Time) error {
	down := slices.DeleteFunc(slices.Sorted(maps.Keys(r.Nodes)), runs)
	for _, node := range absent {
		if _, ok := r.Nodes[node]; !ok {
			return errs.New(errs.NotFound, "the cluster has no node %d", node)
		}
	}
	unvouched := slices.DeleteFunc(slices.Clone(down), func(n ids.NodeID) bool { return slices.Contains(absent, n) })
	if len(unvouched) > 0 {
		list := ""
		for _, node := range down {
			list += "," + strconv.Itoa(int(node))
		}
		return hint.Add(errs.New(errs.Busy, "not running: %s; whoever has such a node's disk could get the new key",
			ids.Names(unvouched)),
			"if a disk has left your hands: dfs node remove %d; otherwise start the node, "+
				"or let it catch up later: dfs keys rotate --absent %s", unvouched[0], list[1:])
	}
	witnesses := r.Witnesses()
	present := 0
	for _, w := range witnesses {
		if !slices.Contains(down, w.Node) {
			present++
		}
	}
	if present <= len(witnesses)/2 {
		return hint.Add(errs.New(errs.Unavailable, "only %d of %d nodes could vouch for a new authority", present,
			len(witnesses)), "start more nodes, or remove the dead ones: dfs node remove ID")
	}
	if r.Next == nil {
		r.Since = now.UTC()
	}
	r.Next = &Rotation{ID: id, Absent: down}
	return nil
}

// Purpose returns "" if a node needs no new key at present. Otherwise it returns a text that changes
// whenever the node must make another, so that a key which has lain on a disk is not used much later.
func (r *Ring) Purpose(node ids.NodeID) string {
	switch n, ok := r.Nodes[node]; {
	case r.Next != nil && !slices.Contains(r.Next.Absent, node):
		return r.Next.ID
	case r.Next == nil && ok && n.Made < r.Generation():
		return "generation " + strconv.Itoa(r.Generation())
	}
	return ""
}

// A Spare is a key that a node has stored, and does not use yet.
type Spare struct {
	Key     ed25519.PrivateKey `json:"key"`
	Purpose string             `json:"purpose"` // see Ring.Purpose
}

// Contribute adds what is due from a node. The node must use key and the authority that is in force,
// and all its links must have passed Check.
func (r *Ring) Contribute(node ids.NodeID, key ed25519.PrivateKey, spare Spare) {
	n, ok := r.Nodes[node]
	if !ok { // nobody has admitted the first node
		n = NodeKey{Key: PublicKey(key), Made: r.Generation()}
	}
	if !n.Key.Equal(key.Public()) {
		return
	}
	if n.Made == r.Generation() {
		n.Done = n.Made
		n.Sealed = nil
	}
	switch next := r.Next; {
	case spare.Purpose == "" || spare.Purpose != r.Purpose(node):
	case next == nil:
		n.Old = n.Key
		n.Handover = NewOffer(node, spare.Key, key)
		n.Key = n.Handover.Key
		n.Made = r.Generation()
		n.Sealed = nil
	case !next.Offers[node].Key.Equal(spare.Key.Public()):
		put(&next.Offers, node, NewOffer(node, spare.Key, key))
		next.Draft = nil
		next.Sealed = nil
	case next.Draft != nil && next.Draft.Keys[node].Equal(spare.Key.Public()):
		if _, err := next.Draft.Unseal(next.Sealed[node], spare.Key); err == nil {
			put(&next.Draft.Endorsements, node, ed25519.Sign(key, next.Draft.signed()))
		}
	}
	put(&r.Nodes, node, n)
}

// Waiting returns the nodes whose turn it is, in ascending order.
func (r *Ring) Waiting() []ids.NodeID {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.Nodes)), func(node ids.NodeID) bool {
		n := r.Nodes[node]
		switch next := r.Next; {
		case next == nil: // a node that has joined since, and never started, has nothing to catch up on
			isNew := n.Done == 0 && n.Made == r.Generation() && n.Sealed == nil && n.Old == nil
			return n.Done == r.Generation() || isNew
		case slices.Contains(next.Absent, node):
			return true
		case next.Draft == nil:
			return next.Offers[node].isFrom(Witness{node, n.Key})
		default:
			return verify(n.Key, next.Draft.signed(), next.Draft.Endorsements[node])
		}
	})
}

// Reached reports whether a generation is in force, and all nodes that run are done with it.
func (r *Ring) Reached(generation int, runs func(ids.NodeID) bool) bool {
	for node, n := range r.Nodes {
		if n.Done < generation && runs(node) {
			return false
		}
	}
	return r.Generation() >= generation
}

// Advance takes the next step of a rotation, if all nodes have contributed to it: it drafts a successor of
// current, or puts the draft in force. It drops a rotation of which only absent nodes are left, because no node could
// unseal the key of that authority.
func (r *Ring) Advance(current *Authority) error {
	switch next := r.Next; {
	case next == nil || len(r.Waiting()) > 0:
	case len(next.Offers) == 0:
		r.Next = nil
	case next.Draft == nil:
		return r.draft(current)
	default:
		r.Charters = append(r.Charters[max(0, len(r.Charters)+1-maxCharters):], *next.Draft)
		for node, n := range r.Nodes {
			n.Sealed = next.Sealed[node]
			if n.Sealed != nil {
				n = NodeKey{Key: next.Draft.Keys[node], Made: r.Generation(), Done: n.Done, Sealed: n.Sealed}
			}
			r.Nodes[node] = n
		}
		r.Next = nil
	}
	return nil
}

func (r *Ring) draft(current *Authority) error {
	successor, err := current.Successor()
	if err != nil {
		return err
	}
	c := &Charter{Generation: successor.Generation(), Authority: successor.Cert.Raw, Replaces: current.Fingerprint()}
	var all map[ids.NodeID][]byte
	for node, n := range r.Nodes {
		put(&c.Keys, node, n.Key)
		if slices.Contains(r.Next.Absent, node) {
			continue
		}
		offer := r.Next.Offers[node]
		sealed, err := offer.seal(successor)
		if err != nil {
			return err
		}
		put(&all, node, sealed)
		c.Keys[node] = offer.Key
		if n.Old != nil {
			put(&c.Handovers, node, n.Handover)
		}
	}
	c.Signature = ed25519.Sign(successor.Key, c.signed())
	r.Next.Draft = c
	r.Next.Sealed = all
	return nil
}

// Grant seals the key of a for a node that has missed the rotation. It fails with errs.AccessDenied
// unless the offer is signed by the node's recorded key, and with errs.Unavailable unless a is in force
// and has its key.
func (r *Ring) Grant(a *Authority, node ids.NodeID, offer Offer) ([]byte, error) {
	switch {
	case a.Key == nil || a.Generation() != r.Generation():
		return nil, errs.New(errs.Unavailable, "this node does not have the key of the authority")
	case !offer.isFrom(Witness{node, r.Nodes[node].Key}):
		return nil, errs.New(errs.AccessDenied, "that is not the key that the cluster has recorded for node %d", node)
	}
	return offer.seal(a)
}
