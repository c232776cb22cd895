package wire

import (
	"encoding/binary"
	"math"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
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
func (m Ping) Encode() []byte {
	b, r := []byte{msgPing}, m.Disk
	if r == nil {
		return b
	}
	b = codec.AppendUvarints(b, uint64(r.Total), uint64(r.Durable.Version), uint64(r.Durable.Time))
	b = binary.AppendVarint(b, r.Available)
	b = codec.AppendBool(codec.AppendBool(b, r.Exhausted), r.Stranded)
	for _, d := range r.Others {
		b = binary.AppendVarint(codec.AppendUvarints(b, uint64(d.Number), uint64(d.Total)), d.Available)
	}
	return b
}

// Encode implements Message.
func (Shutdown) Encode() []byte { return encoder{msgShutdown} }

// Encode implements Message.
func (m TrimConfirmed) Encode() []byte { return encoder{msgTrimConfirmed}.u32(uint32(m.View)) }

// Encode implements Message.
func (m Floor) Encode() []byte { return encoder{msgFloor}.u64(uint64(m.Saved)).u64(uint64(m.Wanted)) }

// Encode implements Message.
func (m Compare) Encode() []byte { return m.appendTo([]byte{msgCompare}) }

func (m Compare) appendTo(b []byte) []byte {
	return codec.AppendList(codec.AppendUvarints(b, uint64(m.View), uint64(m.At)), m.Suspects)
}

// Encode implements Message.
func (m Digest) Encode() []byte {
	return encoder(m.appendTo([]byte{msgDigest})).version(m.Version).u64(m.Log).u64(m.State)
}

// Encode implements Message.
func (m FetchReq) Encode() []byte {
	e := encoder{msgFetchReq}.u64(m.Ballot).version(m.After.Version).u64(uint64(m.After.Time)).u64(m.Hash)
	return e.version(m.Landmark.Version).u64(uint64(m.Landmark.Time))
}

// Encode implements Message.
func (m FetchResp) Encode() []byte {
	e := encoder{msgFetchResp}.u64(m.Ballot).version(m.After).u8(byte(m.Status))
	if m.Status.Truncates() {
		return e.version(m.Common).u64(m.Hash)
	}
	return e.rest(m.Records)
}

// Encode implements Message.
func (m RepairReq) Encode() []byte { return encoder{msgRepairReq}.version(m.Version) }

// Encode implements Message.
func (m RepairResp) Encode() []byte { return encoder{msgRepairResp}.version(m.Version).rest(m.Record) }

// Encode implements Message.
func (m BackfillReq) Encode() []byte {
	e := encoder{msgBackfillReq}.u64(m.ID)
	for _, v := range m.Versions {
		e = e.version(v)
	}
	return e
}

// Encode implements Message.
func (m BackfillResp) Encode() []byte { return encoder{msgBackfillResp}.u64(m.ID).rest(m.Records) }

// Encode implements Message.
func (m StateReq) Encode() []byte {
	return codec.AppendBool(encoder{msgStateReq}.u64(m.ID).u64(m.Seq), m.Intact)
}

// Encode implements Message.
func (m StateResp) Encode() []byte { return encoder{msgStateResp}.u64(m.ID).u64(m.Seq).rest(m.Piece) }

// Decode parses a message, or fails with errs.Corrupt. Byte slices in the result alias b. The
// caller must verify records, and check the limits that depend on its configuration.
func Decode(b []byte) (Message, error) {
	d := decoder{codec.NewDecoder(b)}
	kind := d.Byte()
	m := d.message(kind)
	if m == nil || !d.Done() {
		return nil, errs.New(errs.Corrupt, "malformed control message of type %d, %d bytes", kind, len(b))
	}
	return m, nil
}

// message reads the body of a message. It returns nil for an unknown type.
func (d *decoder) message(kind byte) Message {
	switch kind {
	case msgViews:
		return Views{d.rest()}
	case msgPing:
		return Ping{d.diskReport()}
	case msgShutdown:
		return Shutdown{}
	case msgTrimConfirmed:
		return TrimConfirmed{ids.ViewID(d.u32())}
	case msgFloor:
		return Floor{hlc.Timestamp(d.u64()), hlc.Timestamp(d.u64())}
	case msgCompare:
		return d.compare()
	case msgDigest:
		return Digest{d.compare(), d.version(), d.u64(), d.u64()}
	case msgFetchReq:
		return FetchReq{
			d.u64(), Position{d.version(), hlc.Timestamp(d.u64())}, d.u64(), Position{d.version(), hlc.Timestamp(d.u64())},
		}
	case msgFetchResp:
		m := FetchResp{Ballot: d.u64(), After: d.version(), Status: FetchStatus(d.Byte())}
		if m.Status.Truncates() {
			m.Common, m.Hash = d.version(), d.u64()
		} else {
			m.Records = d.rest()
		}
		return m
	case msgRepairReq:
		return RepairReq{d.version()}
	case msgRepairResp:
		return RepairResp{d.version(), d.rest()}
	case msgBackfillReq:
		m := BackfillReq{d.u64(), codec.List(d.Len()/8, d.version)}
		d.Require(len(m.Versions) > 0)
		return m
	case msgBackfillResp:
		return BackfillResp{d.u64(), d.rest()}
	case msgStateReq:
		return StateReq{d.u64(), d.u64(), d.Bool()}
	case msgStateResp:
		m := StateResp{d.u64(), d.u64(), d.rest()}
		d.Require(len(m.Piece) > 0)
		return m
	case msgSlowReport:
		return d.slowReport()
	case msgProbe:
		return Probe{time.Duration(d.u64()), d.Bool(), d.rest()}
	case msgDemote:
		return d.demote()
	}
	return nil
}

func (d *decoder) compare() Compare {
	return Compare{ids.ViewID(d.Uint32()), hlc.Timestamp(d.Uvarint()), d.nodes()}
}

func (d *decoder) diskReport() *DiskReport {
	if d.Len() == 0 {
		return nil
	}
	r := &DiskReport{
		Total:     int64(d.Uvarint()),
		Durable:   Position{ids.Version(d.Uvarint()), hlc.Timestamp(d.Uvarint())},
		Available: d.Varint(), Exhausted: d.Bool(), Stranded: d.Bool(),
	}
	d.Require(r.Total >= 0)
	for left := math.MaxInt; 0 < d.Len() && d.Len() < left; {
		left = d.Len()
		number, total := d.Uvarint(), int64(d.Uvarint())
		d.Require(number <= math.MaxUint16 && total >= 0)
		r.Others = append(r.Others, OtherDisk{ids.Disk(number), total, d.Varint()})
	}
	return r
}

// encoder appends fixed-width fields.
type encoder []byte

func (e encoder) u8(v byte) encoder             { return append(e, v) }
func (e encoder) u32(v uint32) encoder          { return binary.LittleEndian.AppendUint32(e, v) }
func (e encoder) u64(v uint64) encoder          { return binary.LittleEndian.AppendUint64(e, v) }
func (e encoder) version(v ids.Version) encoder { return e.u64(uint64(v)) }
func (e encoder) rest(b []byte) []byte          { return append(e, b...) }

// decoder reads what encoder writes. After a failure all reads return zero.
type decoder struct{ codec.Decoder }

func (d *decoder) u32() uint32          { return uint32(d.fixed(4)) }
func (d *decoder) u64() uint64          { return d.fixed(8) }
func (d *decoder) version() ids.Version { return ids.Version(d.u64()) }
func (d *decoder) rest() []byte         { return d.Take(d.Len()) }

func (d *decoder) fixed(size int) uint64 {
	var word [8]byte
	copy(word[:], d.Take(size))
	return binary.LittleEndian.Uint64(word[:])
}
