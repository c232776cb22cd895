package views

import (
	"encoding/binary"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

const (
	maxMembers = 1 << 10
	maxAddr    = 1 << 10
)

type encoder struct{ b []byte }

func (e *encoder) u64(v uint64) { e.b = binary.AppendUvarint(e.b, v) }

func (e *encoder) flag(v bool) { e.b = codec.AppendBool(e.b, v) }

func (e *encoder) member(m Member) { e.u64(uint64(m.Node)); e.u64(uint64(m.Incarnation)) }

func (e *encoder) ballot(b Ballot) { e.u64(b.Round); e.u64(uint64(b.Node)) }

// leavingBit is set in the encoded node ID of a Peer that is leaving.
const leavingBit = 1 << 32

func (e *encoder) peers(peers []Peer) {
	e.u64(uint64(len(peers)))
	for _, p := range peers {
		node := uint64(p.Node)
		if p.Leaving {
			node |= leavingBit
		}
		e.u64(node)
		e.b = codec.AppendBytes(e.b, p.Addr)
	}
}

func (e *encoder) nodes(nodes []ids.NodeID) { e.b = codec.AppendList(e.b, nodes) }

func (e *encoder) vector(byRank []uint64) { e.b = codec.AppendList(e.b, byRank) }

func (e *encoder) trim(t *Trim) {
	e.flag(t != nil)
	if t != nil {
		e.u64(uint64(t.View))
		e.vector(t.Upto)
	}
}

// minRingsBit is set in the encoded ID of a View that has MinRings.
const minRingsBit = 1 << 32

func (e *encoder) view(v *View) {
	if v.MinRings == nil {
		e.u64(uint64(v.ID))
	} else {
		e.u64(uint64(v.ID) | minRingsBit)
		e.vector(v.MinRings)
	}
	e.u64(uint64(v.Floor))
	e.u64(uint64(len(v.Members)))
	for _, m := range v.Members {
		e.member(m)
	}
	e.peers(v.Nodes)
	e.trim(v.Ended)
}

func (e *encoder) proposal(p *Proposal) {
	e.flag(p != nil)
	if p != nil {
		e.ballot(p.Ballot)
		e.view(&p.View)
		e.view(&p.Base)
		e.trim(p.Trim)
	}
}

type decoder struct{ codec.Decoder }

func (d *decoder) node() ids.NodeID { return ids.NodeID(d.Uint32()) }

func (d *decoder) member() Member { return Member{Node: d.node(), Incarnation: d.Uint32()} }

// ballot decodes a ballot. It rejects rounds large enough to overflow Number once incremented.
func (d *decoder) ballot() Ballot { return Ballot{Round: d.round(), Node: d.node()} }

func (d *decoder) round() uint64 {
	r := d.Uvarint()
	d.Require(r < 1<<31)
	return r
}

// peers decodes a configuration, which must be sorted by node ID.
func (d *decoder) peers() []Peer {
	peers := codec.List(d.Count(maxMembers), func() Peer {
		node := d.Uvarint()
		d.Require(node < 2*leavingBit)
		return Peer{Node: ids.NodeID(node % leavingBit), Addr: d.String(maxAddr), Leaving: node >= leavingBit}
	})
	for i := 1; i < len(peers); i++ {
		d.Require(peers[i-1].Node < peers[i].Node)
	}
	return peers
}

func (d *decoder) nodes() []ids.NodeID { return codec.List(d.Count(maxMembers), d.node) }

func (d *decoder) vector() []uint64 { return codec.List(d.Count(maxMembers), d.Uvarint) }

func (d *decoder) version() ids.Version { return ids.Version(d.Uvarint()) }

func (d *decoder) trim() *Trim {
	if !d.Bool() {
		return nil
	}
	return &Trim{View: ids.ViewID(d.Uint32()), Upto: d.vector()}
}

// view decodes a view, whose members must be sorted by node ID.
func (d *decoder) view() View {
	id := d.Uvarint()
	v := View{ID: ids.ViewID(id % minRingsBit)}
	d.Require(id < 2*minRingsBit && v.ID < ids.MaxView)
	if id >= minRingsBit {
		v.MinRings = d.vector()
	}
	v.Floor, v.Members = hlc.Timestamp(d.Uvarint()), codec.List(d.Count(maxMembers), d.member)
	d.Require(v.MinRings == nil || len(v.MinRings) == len(v.Members))
	for i := 1; i < len(v.Members); i++ {
		d.Require(v.Members[i-1].Node < v.Members[i].Node)
	}
	v.Nodes, v.Ended = d.peers(), d.trim()
	d.Require(v.Ended == nil || v.Ended.View < v.ID)
	return v
}

func (d *decoder) proposal() *Proposal {
	if !d.Bool() {
		return nil
	}
	p := &Proposal{Ballot: d.ballot(), View: d.view(), Base: d.view(), Trim: d.trim()}
	d.Require(p.View.ID == p.Base.ID+1 && (p.Trim == nil || p.Trim.View == p.Base.ID))
	return p
}

func (d *decoder) done(what string) error {
	if !d.Done() {
		return errs.New(errs.Corrupt, "%s is malformed", what)
	}
	return nil
}

const durableFormat = 5

// Encode serializes s for DecodePersistentState.
func (s *PersistentState) Encode() []byte {
	var e encoder
	e.u64(durableFormat)
	e.view(&s.View)
	e.ballot(s.Promised)
	e.proposal(s.Accepted)
	return e.b
}

// DecodePersistentState parses the output of Encode. It returns errs.NotSupported for an unknown
// format version and errs.Corrupt for malformed input.
func DecodePersistentState(b []byte) (PersistentState, error) {
	d := decoder{codec.NewDecoder(b)}
	if f := d.Uvarint(); f != durableFormat {
		return PersistentState{}, errs.New(errs.NotSupported,
			"view state has format %d, want %d: it was written by another version of dfs", f, durableFormat)
	}
	s := PersistentState{View: d.view(), Promised: d.ballot(), Accepted: d.proposal()}
	return s, d.done("view state")
}
