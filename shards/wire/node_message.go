package wire

import (
	"encoding/binary"
	"math"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// The messages between two nodes belong to no session.
const (
	VerbNodeCall Verb = 0x80 + iota
	VerbNodeReply
	VerbNodeCancel
	VerbNodeQuery // like VerbNodeCall, for gateway.Gateway.QueryPeers
)

// A NodeMessage is a request, a reply or a cancellation of CallNode.
type NodeMessage struct {
	Verb    Verb
	ID      uint64
	Failed  bool // of a reply: body is an rpc.Reply with an error
	Clock   hlc.Timestamp
	Depends []Dependency
	Body    []byte
}

// A Dependency is a version of a group that may not be durable yet.
type Dependency struct {
	Group   ids.Group
	Version ids.Version
}

// Encode returns the encoding of the message.
func (m *NodeMessage) Encode() []byte {
	b := codec.AppendBool(append(make([]byte, 0, 64+len(m.Body)), byte(m.Verb)), m.Failed)
	b = codec.AppendUvarints(b, m.ID, uint64(m.Clock), uint64(len(m.Depends)))
	for _, d := range m.Depends {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(d.Group)), uint64(d.Version))
	}
	return codec.AppendBytes(b, m.Body)
}

// DecodeNodeMessage is like DecodeRequest.
func DecodeNodeMessage(b []byte) (*NodeMessage, error) {
	d := decoder{codec.NewDecoder(b)}
	m := &NodeMessage{Verb: Verb(d.Byte()), Failed: d.Bool(), ID: d.Uvarint(), Clock: d.time()}
	m.Depends = codec.List(d.Count(math.MaxUint16), func() Dependency {
		return Dependency{ids.Group(d.upTo(math.MaxUint16)), ids.Version(d.Uvarint())}
	})
	m.Body = d.optional(MaxResponse)
	d.Require(m.Verb >= VerbNodeCall && m.Verb <= VerbNodeQuery)
	if !d.Done() {
		return nil, errs.New(errs.Corrupt, "malformed call of %d bytes", len(b))
	}
	return m, nil
}
