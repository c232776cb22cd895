package namespace

import (
	"slices"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
)

// Lease asks for shared leases. It grants the parts on which no other mount has an intent. It
// grants nothing in a directory with another mount's exclusive lease, because the reader would
// cache a state that lacks the queued steps.
//
// Result: LeaseResult. Errors: Busy if the holder is banned or has MaxLeases, and Stale if a later
// incarnation has replaced the holder.
type Lease struct {
	Holder Holder
	Claims []Claim // at most MaxClaims
	Ask    bool    // ask the mounts with conflicting intents to return their unused intents
}

// LeaseResult is the result of Lease.
type LeaseResult struct {
	Granted []Claim
	Retry   bool // a mount has been asked for its intents, and should answer soon
	// Holding is the record after the operation. The result thus shows any recall, and renews the
	// holder's other leases as a read does.
	Holding Holding
}

// Intend records intents, and recalls the conflicting leases of other mounts. A state machine
// cannot wait for the answers, so the sender repeats Intend until the result has no Blocker.
//
// Result: see DecodeBlockers. Errors: NoLocks if the sender has too many intents, and Stale as for
// Lease.
type Intend struct {
	Holder Holder
	Claims []Claim
	Waited []Blocker // the result of the previous attempt
}

// A Blocker is an unanswered recall that an Intend waits for.
type Blocker struct {
	Node ids.NodeID
	At   hlc.Timestamp // Recall.At
	// Overdue revokes all leases of Node, if the recall is still unanswered. The waiter may set
	// Overdue once it has known of the recall for RevokeAfter. The namespace cannot measure that
	// time by its timestamps: if a clock jumped ahead, it would revoke a lease that the holder is
	// still using.
	Overdue bool
}

// maxBlockers limits the result of an Intend. The waiter learns of further blockers from a later
// attempt, once the first holders have answered.
const maxBlockers = 1024

// Return gives up leases and intents, and so answers recalls.
//
// A holder that answers late is banned, and must give up all leases. Otherwise the holder could
// delay writers again at each of its other directories. The namespace cannot simply take those
// leases, because the holder may still be answering from its caches. So a late Return without
// AllLeases fails, and the holder repeats it with AllLeases.
//
// Result: none. Errors: Busy in that case, and Stale as for Lease.
type Return struct {
	Holder          Holder
	Leases, Intents []Claim // at most MaxClaims each
	// AllLeases says that the holder has stopped using all of its leases, as a late answer
	// requires. If the answer is not late, the namespace removes only the listed leases. Finding
	// all leases takes a scan, and only the ban after a late answer keeps a holder from repeating
	// that scan at will.
	AllLeases  bool
	Delegation bool // returns all exclusive leases; the holder's queue must be empty
	Answers    bool // this operation answers Holding.Asked
	// Draining lists the directories of a queue that is waiting for a stalled group. The holder
	// thereby shows that it is alive (see Delegates.IsDraining), and returns its other leases; see
	// narrowDelegation.
	Draining []ids.Ino
}

// EndHolding removes the leases, intents and rights of a holder that has stopped or was fenced. The
// operation also covers earlier incarnations. It spares later incarnations, because it may arrive
// after the mount has restarted. Result: none.
type EndHolding struct {
	Holder Holder `cbor:"1,keyasint,omitzero"`
}

// IsLeaseOp reports whether an encoded operation is a Lease, Intend, Return, EndHolding, Acquire or Share.
// These change no file.
func IsLeaseOp(op []byte) bool {
	return (opcode.Of(op) >= opcode.Lease && opcode.Of(op) <= opcode.Acquire || opcode.Of(op) == opcode.Share)
}

func (o Lease) apply(c *change) (errs.Kind, []byte) {
	l := newLeaseTable(c)
	h := l.enter(o.Holder)
	if h == nil {
		return errs.Stale, nil
	}
	if l.now < h.bannedUntil || h.Dirs >= MaxLeases {
		return errs.Busy, nil
	}
	var res LeaseResult
	for _, claim := range o.Claims {
		if h.Dirs >= MaxLeases {
			break
		}
		if l.isExclusive(claim.Dir, o.Holder.Node) {
			continue
		}
		granted := claim.Parts & AllParts
		for _, t := range slices.Clone(l.tenures(claim.Dir)) {
			if t.node == o.Holder.Node || t.intent&claim.Parts == 0 {
				continue
			}
			granted &^= l.contest(t, claim.Dir, o.Ask)
			writer := l.holding(t.node)
			res.Retry = res.Retry || writer.Asked != 0 && !l.isLate(writer.Asked)
		}
		if granted != 0 {
			l.update(o.Holder.Node, claim.Dir, func(t *tenure) { t.lease |= granted })
			res.Granted = append(res.Granted, Claim{Dir: claim.Dir, Parts: granted})
		}
	}
	l.save()
	return errs.OK, append(codec.AppendBool(appendClaims(nil, res.Granted), res.Retry), h.encode()...)
}

func (o Intend) apply(c *change) (errs.Kind, []byte) {
	l := newLeaseTable(c)
	switch h := l.enter(o.Holder); {
	case h == nil:
		return errs.Stale, nil
	case h.Dirs >= maxIntents:
		return errs.NoLocks, nil
	case h.Asked != 0:
		h.Asked = l.now // the mount is alive, so abandonedAfter starts again
	}
	for _, b := range o.Waited {
		// The very recall that the waiter has timed must still be unanswered. A holder that has
		// answered meanwhile may have renewed its other leases, and would go on using them after a
		// revocation.
		if h := l.holding(b.Node); b.Overdue && h.RecalledAt(b.At) {
			// The silent mount keeps its intents. Its writes may still reach a data shard, and
			// would make the cache of a new holder stale.
			l.takeAll(b.Node, 0)
			l.ban(h)
		}
	}
	var blockers []Blocker
	for _, claim := range o.Claims {
		l.update(o.Holder.Node, claim.Dir, func(t *tenure) { t.intent |= claim.Parts })
		blockers = append(blockers, l.recallDelegations(claim, o.Holder.Node)...)
		for _, t := range l.tenures(claim.Dir) {
			if parts := t.lease & claim.Parts; parts != 0 && t.node != o.Holder.Node {
				blockers = append(blockers, Blocker{Node: t.node, At: l.recall(t.node, claim.Dir, parts)})
			}
		}
	}
	l.save()
	return errs.OK, appendBlockers(nil, blockers[:min(len(blockers), maxBlockers)])
}

func (o Return) apply(c *change) (errs.Kind, []byte) {
	l := newLeaseTable(c)
	h := l.enter(o.Holder)
	if h == nil {
		return errs.Stale, nil
	}
	returned := map[ids.Ino]Parts{}
	for _, claim := range o.Leases {
		returned[claim.Dir] |= claim.Parts & AllParts
		l.update(o.Holder.Node, claim.Dir, func(t *tenure) { t.lease &^= claim.Parts })
	}
	for _, claim := range o.Intents {
		l.update(o.Holder.Node, claim.Dir, func(t *tenure) { t.intent &^= claim.Parts })
	}
	if o.Delegation {
		l.endDelegation(o.Holder.Node, true)
		for _, r := range h.Recalls {
			returned[r.Dir] |= Exclusive
		}
	} else if len(o.Draining) > 0 {
		l.narrowDelegation(o.Holder.Node, o.Draining)
	}
	oldest := l.now // the time of the oldest recall that this operation answers
	for i, r := range h.Recalls {
		h.Recalls[i].Parts &^= returned[r.Dir]
		if h.Recalls[i] != r || o.AllLeases {
			oldest = min(oldest, r.At)
		}
	}
	h.Recalls = slices.DeleteFunc(h.Recalls, func(r Recall) bool { return r.Parts == 0 })
	if l.chargeAnswer(h, oldest) {
		l.ban(h)
		if !o.AllLeases {
			return errs.Busy, nil
		}
		l.takeAll(o.Holder.Node, 0)
	}
	if o.Answers {
		h.Asked = 0
	}
	l.save()
	return errs.OK, nil
}

func (o EndHolding) apply(c *change) (errs.Kind, []byte) {
	l := newLeaseTable(c)
	if h := l.holding(o.Holder.Node); h.Incarnation <= o.Holder.Incarnation {
		l.end(o.Holder.Node)
		// The record stays while it has a ban or a debt. Otherwise a client could get rid of both
		// by reconnecting.
		if l.now >= max(h.bannedUntil, h.forgivenAt) {
			*h = Holding{}
		}
	}
	l.save()
	c.endSharing(o.Holder)
	return errs.OK, nil
}

// Encode implements Op.
func (o Lease) Encode() []byte {
	return codec.AppendBool(appendClaims(o.Holder.begin(opcode.Lease), o.Claims), o.Ask)
}

// Encode implements Op.
func (o Intend) Encode() []byte {
	return appendBlockers(appendClaims(o.Holder.begin(opcode.Intend), o.Claims), o.Waited)
}

// Encode implements Op.
func (o Return) Encode() []byte {
	b := appendClaims(appendClaims(o.Holder.begin(opcode.Return), o.Leases), o.Intents)
	for _, flag := range [...]bool{o.AllLeases, o.Delegation, o.Answers} {
		b = codec.AppendBool(b, flag)
	}
	return codec.AppendList(b, o.Draining)
}

// Encode implements Op.
func (o EndHolding) Encode() []byte { return opcode.Encode(opcode.EndHolding, o) }

func (o EndHolding) inRange() bool { return o.Holder.inRange() }

// Footprint implements Op.
func (Lease) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (Intend) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (Return) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (EndHolding) Footprint() footprint.Set { return footprint.Set{} }

// begin starts the encoding of an operation of the holder.
func (h Holder) begin(c opcode.Code) []byte {
	return codec.AppendUvarints([]byte{byte(c)}, uint64(h.Node), uint64(h.Incarnation))
}

func appendClaims(b []byte, claims []Claim) []byte {
	b = codec.AppendUvarints(b, uint64(len(claims)))
	for _, c := range claims {
		b = codec.AppendUvarints(b, uint64(c.Dir), uint64(c.Parts), uint64(c.For))
	}
	return b
}

func appendBlockers(b []byte, blockers []Blocker) []byte {
	b = codec.AppendUvarints(b, uint64(len(blockers)))
	for _, w := range blockers {
		b = codec.AppendBool(codec.AppendUvarints(b, uint64(w.Node), uint64(w.At)), w.Overdue)
	}
	return b
}

func (d *decoder) leaseOp(c opcode.Code) Op {
	h := Holder{d.node(), d.Uint32()}
	d.Require(h.inRange())
	switch c {
	case opcode.Lease:
		return Lease{h, d.claims(MaxClaims), d.Bool()}
	case opcode.Intend:
		return Intend{h, d.claims(maxIntendClaims), d.blockers()}
	case opcode.Return:
		return Return{h, d.claims(MaxClaims), d.claims(MaxClaims), d.Bool(), d.Bool(), d.Bool(), d.inos()}
	case opcode.Acquire:
		return d.acquire(h)
	case opcode.Batch:
		return d.batch(h)
	}
	return d.share(h)
}

func (d *decoder) parts() Parts {
	p := Parts(d.Byte())
	d.Require(p&^AllIntents == 0)
	return p
}

func (d *decoder) claims(limit int) []Claim {
	return codec.List(d.Count(limit), func() Claim { return Claim{d.ino(), d.parts(), d.ino()} })
}

func (d *decoder) blockers() []Blocker {
	return codec.List(d.Count(maxBlockers), func() Blocker { return Blocker{d.node(), d.timestamp(), d.Bool()} })
}

// DecodeLeaseResult parses the result of Lease.
func DecodeLeaseResult(b []byte) (LeaseResult, error) {
	d := decoder{codec.NewDecoder(b)}
	r := LeaseResult{d.claims(MaxClaims), d.Bool(), d.holding()}
	return r, d.resultErr("lease", b)
}

// DecodeBlockers parses the result of Intend. If there is no blocker, the holder may make its changes.
func DecodeBlockers(b []byte) ([]Blocker, error) {
	d := decoder{codec.NewDecoder(b)}
	blockers := d.blockers()
	return blockers, d.resultErr("intend", b)
}

// DecodeConflicts parses the result of an operation that has failed with errs.Leased. It returns
// the intents that the mount must record before it repeats the operation.
func DecodeConflicts(b []byte) ([]Claim, error) {
	d := decoder{codec.NewDecoder(b)}
	claims := d.claims(maxIntendClaims)
	return claims, d.resultErr("refused", b)
}
