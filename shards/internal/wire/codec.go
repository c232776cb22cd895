package wire

import (
	"encoding/binary"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// The first byte of each message.
const (
	msgViews         = 1
	msgFetchReq      = 2
	msgFetchResp     = 3
	msgPing          = 4
	msgShutdown      = 5
	msgRepairReq     = 6
	msgRepairResp    = 7
	msgBackfillReq   = 8
	msgBackfillResp  = 9
	msgStateReq      = 12
	msgStateResp     = 13
	msgSlowReport    = 14
	msgProbe         = 15
	msgDemote        = 16
	msgTrimConfirmed = 17
	msgCompare       = 18
	msgDigest        = 19
	msgFloor         = 20
)

// Encode implements Message.
func (m Views) Encode() []byte { return encoder{msgViews}.rest(m.Body) }

// Encode implements Message.
func (m FetchResp) Encode() []byte {
	e := encoder{msgFetchResp}.u64(m.Ballot).version(m.After).u8(byte(m.Status))
	if m.Status.Truncates() {
		return e.version(m.Common).u64(m.Hash)
	}
	return e.rest(m.Records)
}

// Encode implements Message.
func (m RepairResp) Encode() []byte { return encoder{msgRepairResp}.version(m.Version).rest(m.Record) }

// Encode implements Message.
func (m BackfillResp) Encode() []byte { return encoder{msgBackfillResp}.u64(m.ID).rest(m.Records) }

// Encode implements Message.
func (m StateResp) Encode() []byte { return encoder{msgStateResp}.u64(m.ID).u64(m.Seq).rest(m.Piece) }

// Encode implements Message.
func (m Probe) Encode() []byte {
	return encoder(codec.AppendBool(encoder{msgProbe}.u64(uint64(m.SentAt)), m.Reply)).rest(m.Padding)
}

// Decode parses a message, or fails with errs.Corrupt. The error wraps tagged.ErrUnknown if the type
// or a field may be from a later version of dfs. Byte slices in the result alias b. The caller must
// verify records, and check the limits that depend on its configuration.
func Decode(b []byte) (_ Message, err error) {
	d := decoder{codec.NewDecoder(b)}
	kind := d.Byte()
	m := d.message(kind)
	if m == nil && len(b) > 0 {
		m, err = decodeTagged(kind, b[1:])
	} else if !d.Done() {
		err = errMalformed
	}
	if err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "malformed control message of type %d, %d bytes", kind, len(b))
	}
	return m, nil
}

// message reads the body of a message that carries bulk data. It returns nil for any other type.
func (d *decoder) message(kind byte) Message {
	switch kind {
	case msgViews:
		return Views{d.rest()}
	case msgFetchResp:
		m := FetchResp{Ballot: d.u64(), After: d.version(), Status: FetchStatus(d.Byte())}
		if m.Status.Truncates() {
			m.Common = d.version()
			m.Hash = d.u64()
		} else {
			m.Records = d.rest()
		}
		return m
	case msgRepairResp:
		return RepairResp{d.version(), d.rest()}
	case msgBackfillResp:
		return BackfillResp{d.u64(), d.rest()}
	case msgStateResp:
		m := StateResp{d.u64(), d.u64(), d.rest()}
		d.Require(len(m.Piece) > 0)
		return m
	case msgProbe:
		return Probe{time.Duration(d.u64()), d.Bool(), d.rest()}
	}
	return nil
}

// encoder appends fixed-width fields.
type encoder []byte

func (e encoder) u8(v byte) encoder             { return append(e, v) }
func (e encoder) u64(v uint64) encoder          { return binary.LittleEndian.AppendUint64(e, v) }
func (e encoder) version(v ids.Version) encoder { return e.u64(uint64(v)) }
func (e encoder) rest(b []byte) []byte          { return append(e, b...) }

// decoder reads what encoder writes. After a failure all reads return zero.
type decoder struct{ codec.Decoder }

func (d *decoder) version() ids.Version { return ids.Version(d.u64()) }
func (d *decoder) rest() []byte         { return d.Take(d.Len()) }

func (d *decoder) u64() uint64 {
	var word [8]byte
	copy(word[:], d.Take(len(word)))
	return binary.LittleEndian.Uint64(word[:])
}
