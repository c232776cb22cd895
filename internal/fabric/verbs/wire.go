package verbs

import (
	"encoding/binary"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
)

// Kinds and layout of immediate data; see the package comment.
const (
	immWake    = 0
	immMessage = 1
	immNotices = 2
	immCredits = 3
	immWords   = 4

	immLast      = 1 << 27
	immKindShift = 28
	immSize      = 4
	maxCredits   = 1<<16 - 1
)

// Values of notice.kind.
const (
	noticeRegion    = 1
	noticeRevoke    = 2
	noticeRevoked   = 3
	noticeDiscarded = 4
	noticeLookup    = 5
	noticeAbsent    = 6
)

const noticeSize = 32

// wordsHeaderSize is the size of the region ID and offset that precede the words in an immWords
// SEND.
const wordsHeaderSize = 16

// notice is a region management message, sent in-band over the queue pair. The package comment
// describes the encoding.
type notice struct {
	kind uint32
	key  uint32
	id   fabric.RegionID
	addr uint64
	size uint64
}

func (n notice) append(b []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, n.kind)
	b = binary.LittleEndian.AppendUint32(b, n.key)
	b = binary.LittleEndian.AppendUint64(b, uint64(n.id))
	b = binary.LittleEndian.AppendUint64(b, n.addr)
	return binary.LittleEndian.AppendUint64(b, n.size)
}

// eachNotice decodes the notices in b and calls fn for each, stopping at the first error.
func eachNotice(b []byte, fn func(notice) error) error {
	if len(b)%noticeSize != 0 {
		return errs.New(errs.Corrupt, "truncated notice in a portion of %d bytes", len(b))
	}
	for ; len(b) > 0; b = b[noticeSize:] {
		n := notice{
			kind: binary.LittleEndian.Uint32(b), key: binary.LittleEndian.Uint32(b[4:]),
			id:   fabric.RegionID(binary.LittleEndian.Uint64(b[8:])),
			addr: binary.LittleEndian.Uint64(b[16:]), size: binary.LittleEndian.Uint64(b[24:]),
		}
		valid := n.addr+n.size >= n.addr && n.size <= 1<<47
		if n.kind != noticeRegion {
			valid = n.key == 0 && n.addr == 0 && n.size == 0
		}
		if !valid || n.kind < noticeRegion || n.kind > noticeAbsent {
			return errs.New(errs.Corrupt, "invalid notice: kind %d, region %#x", n.kind, uint64(n.id))
		}
		if err := fn(n); err != nil {
			return err
		}
	}
	return nil
}

// Values of setupMsg.kind.
const (
	setupOffer     = 1
	setupConnected = 2
	setupResult    = 3
)

const (
	setupMagic  = "dfsQ"
	setupFormat = 3
	setupSize   = 48
	maxReason   = 512
)

// Flag bits of an encoded setupMsg.
const (
	setupFlagOK       = 1 // Offer: the sender has a queue pair; Result: the probe succeeded
	setupFlagEthernet = 2
	setupFlagRequired = 4 // the sender's Mode is Required
	setupFlagIWARP    = 8
	setupFlagOrdered  = 16
)

// setupMsg is a message of the transport negotiation, sent over TCP before the link is up. Integers
// are little-endian.
//
//	offset size field
//	     0    4 magic "dfsQ"
//	     4    1 format
//	     5    1 kind
//	     6    1 flags
//	     7    1 MTU
//	     8    4 queue pair number
//	    12    4 initial packet sequence number
//	    16    2 LID
//	    18    2 number of receive slots
//	    20    4 size of a receive slot in bytes
//	    24   16 GID
//	    40    8 zero
//	    48      reason, if setupFlagOK is clear
type setupMsg struct {
	kind              uint8
	ok, required      bool
	end               endpoint
	receives, portion int
	ordered           bool // the sender's device.ordered
	reason            string
}

func (s setupMsg) encode() []byte {
	b := make([]byte, setupSize, setupSize+maxReason)
	copy(b, setupMagic)
	b[4] = setupFormat
	b[5] = s.kind
	b[7] = s.end.mtu
	for flag, set := range map[byte]bool{
		setupFlagOK:       s.ok,
		setupFlagEthernet: s.end.ethernet,
		setupFlagRequired: s.required,
		setupFlagIWARP:    s.end.iwarp,
		setupFlagOrdered:  s.ordered,
	} {
		if set {
			b[6] |= flag
		}
	}
	binary.LittleEndian.PutUint32(b[8:], s.end.number)
	binary.LittleEndian.PutUint32(b[12:], s.end.sequence)
	binary.LittleEndian.PutUint16(b[16:], s.end.lid)
	binary.LittleEndian.PutUint16(b[18:], uint16(s.receives))
	binary.LittleEndian.PutUint32(b[20:], uint32(s.portion))
	copy(b[24:40], s.end.gid[:])
	return append(b, s.reason[:min(len(s.reason), maxReason)]...)
}

func decodeSetup(b []byte) (s setupMsg, err error) {
	if len(b) < setupSize || len(b) > setupSize+maxReason || string(b[:4]) != setupMagic {
		return s, errs.New(errs.Corrupt, "malformed setup message of %d bytes", len(b))
	}
	if b[4] != setupFormat {
		return s, errs.New(errs.NotSupported,
			"peer uses link setup format %d, this node uses %d; run the same version on both", b[4], setupFormat)
	}
	flags := b[6]
	s = setupMsg{
		kind: b[5], ok: flags&setupFlagOK != 0, required: flags&setupFlagRequired != 0,
		end: endpoint{
			number: binary.LittleEndian.Uint32(b[8:]), sequence: binary.LittleEndian.Uint32(b[12:]),
			lid: binary.LittleEndian.Uint16(b[16:]), ethernet: flags&setupFlagEthernet != 0,
			iwarp: flags&setupFlagIWARP != 0, mtu: b[7], gid: [16]byte(b[24:40]),
		},
		receives: int(binary.LittleEndian.Uint16(b[18:])), portion: int(binary.LittleEndian.Uint32(b[20:])),
		ordered: flags&setupFlagOrdered != 0,
		reason:  string(b[setupSize:]),
	}
	valid := s.kind >= setupOffer && s.kind <= setupResult && flags < 32
	if s.kind == setupOffer && s.ok {
		valid = valid && s.end.mtu >= 1 && s.end.mtu <= 5 && s.end.number < 1<<24 && s.end.sequence < 1<<24 &&
			s.receives >= minReceives && s.portion >= minPortion && s.portion <= fabric.MaxMessage
	}
	if !valid {
		return s, errs.New(errs.Corrupt, "invalid setup message: kind %d, flags %#x", s.kind, flags)
	}
	return s, nil
}
