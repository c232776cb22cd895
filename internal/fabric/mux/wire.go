package mux

import (
	"encoding/binary"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

type kind byte

// Message kinds. The package comment describes the encoding.
const (
	kindData kind = iota + 1
	kindNext
	kindAnnounce
	kindDial
	kindAccept
	kindClose
	kindClosed
	kindReset
	kindProbe
	kindEcho
)

func (k kind) hasKey() bool { return k == kindAnnounce || k == kindDial || k == kindAccept }

// The sessions of the channels that always exist, and the first of the others.
const (
	rootSession = iota
	messageSession
	firstSession
)

const (
	headerSize = 1 + 8
	keySize    = 2 + 4 + 8
	copyMax    = 4 << 10 // the largest payload that is copied behind its header
)

type message struct {
	kind    kind
	session uint64
	key     Key
	token   uint64
	payload []byte
}

func (m message) append(b []byte) []byte {
	le := binary.LittleEndian
	b = le.AppendUint64(append(b, byte(m.kind)), m.session)
	if m.kind.hasKey() {
		b = le.AppendUint64(le.AppendUint32(le.AppendUint16(b, uint16(m.key.Group)), m.key.Epoch), m.token)
	}
	return append(b, m.payload...)
}

// decode parses a message, whose payload aliases b. It fails with errs.Corrupt.
func decode(b []byte) (message, error) {
	if len(b) < headerSize {
		return message{}, errs.New(errs.Corrupt, "channel message of %d bytes is too short", len(b))
	}
	le := binary.LittleEndian
	m := message{kind: kind(b[0]), session: le.Uint64(b[1:])}
	rest := b[headerSize:]
	switch {
	case m.kind == kindData:
		m.payload = rest
	case m.kind.hasKey() && len(rest) == keySize:
		m.key = Key{ids.Group(le.Uint16(rest)), le.Uint32(rest[2:])}
		m.token = le.Uint64(rest[6:])
	case m.kind == 0 || m.kind > kindEcho || m.kind.hasKey() || len(rest) > 0:
		return message{}, errs.New(errs.Corrupt, "invalid channel message: kind %d, %d bytes", m.kind, len(b))
	}
	return m, nil
}

// slots is the number of channels that can be open. The low bits of a token are its channel's slot.
const slots = 64

// mix is a bijection that spreads each input bit over the result.
func mix(x uint64) uint64 {
	for range 3 {
		x = (x ^ x>>31) * 0x9e3779b97f4a7c15
	}
	return x ^ x>>32
}

// physicalRegion returns the fabric's ID for a region of the channel that has the given token.
func physicalRegion(token uint64, id fabric.RegionID) fabric.RegionID {
	return fabric.RegionID(mix(token+mix(uint64(id)))&^(slots-1) | token%slots)
}
