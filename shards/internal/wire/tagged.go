package wire

import (
	"errors"
	"slices"

	"dfs/internal/leaf/tagged"
	"dfs/shards/slow"
)

// Encode implements Message.
func (m Ping) Encode() []byte { return tagged.Append([]byte{msgPing}, m) }

// Encode implements Message.
func (m Shutdown) Encode() []byte { return tagged.Append([]byte{msgShutdown}, m) }

// Encode implements Message.
func (m TrimConfirmed) Encode() []byte { return tagged.Append([]byte{msgTrimConfirmed}, m) }

// Encode implements Message.
func (m Floor) Encode() []byte { return tagged.Append([]byte{msgFloor}, m) }

// Encode implements Message.
func (m Compare) Encode() []byte { return tagged.Append([]byte{msgCompare}, m) }

// Encode implements Message.
func (m Digest) Encode() []byte { return tagged.Append([]byte{msgDigest}, m) }

// Encode implements Message.
func (m FetchReq) Encode() []byte { return tagged.Append([]byte{msgFetchReq}, m) }

// Encode implements Message.
func (m RepairReq) Encode() []byte { return tagged.Append([]byte{msgRepairReq}, m) }

// Encode implements Message.
func (m BackfillReq) Encode() []byte { return tagged.Append([]byte{msgBackfillReq}, m) }

// Encode implements Message.
func (m StateReq) Encode() []byte { return tagged.Append([]byte{msgStateReq}, m) }

// Encode implements Message.
func (m SlowReport) Encode() []byte { return tagged.Append([]byte{msgSlowReport}, m) }

// Encode implements Message.
func (m Demote) Encode() []byte { return tagged.Append([]byte{msgDemote}, m) }

func decodeTagged(kind byte, body []byte) (Message, error) {
	switch kind {
	case msgPing:
		return decodeInRange[Ping](body)
	case msgShutdown:
		return tagged.Unmarshal[Shutdown](body)
	case msgTrimConfirmed:
		return tagged.Unmarshal[TrimConfirmed](body)
	case msgFloor:
		return tagged.Unmarshal[Floor](body)
	case msgCompare:
		return decodeInRange[Compare](body)
	case msgDigest:
		return decodeInRange[Digest](body)
	case msgFetchReq:
		return tagged.Unmarshal[FetchReq](body)
	case msgRepairReq:
		return tagged.Unmarshal[RepairReq](body)
	case msgBackfillReq:
		return decodeInRange[BackfillReq](body)
	case msgStateReq:
		return decodeInRange[StateReq](body)
	case msgSlowReport:
		return decodeInRange[SlowReport](body)
	case msgDemote:
		return decodeInRange[Demote](body)
	}
	return nil, tagged.ErrUnknown
}

var errMalformed = errors.New("a field is missing, surplus or out of range")

func decodeInRange[T interface{ inRange() bool }](body []byte) (T, error) {
	m, err := tagged.Unmarshal[T](body)
	if err == nil && !m.inRange() {
		err = errMalformed
	}
	return m, err
}

// maxNodes bounds the lists of nodes in a message.
const maxNodes = 1 << 10

func (m Ping) inRange() bool {
	if m.Disk == nil {
		return true
	}
	return m.Disk.Total >= 0 && !slices.ContainsFunc(m.Disk.Others, func(d OtherDisk) bool { return d.Total < 0 })
}

func (m Compare) inRange() bool {
	return len(m.Suspects) <= maxNodes
}

func (m BackfillReq) inRange() bool {
	return len(m.Versions) > 0
}

func (m StateReq) inRange() bool {
	return len(m.Kept) <= MaxPieces
}

func (m SlowReport) inRange() bool {
	return min(m.Load.Sync, m.Load.Busy, m.Lag) >= 0 && m.Cause <= slow.CPU &&
		len(m.Accused) <= maxNodes && len(m.Lagging) <= maxNodes
}

func (m Demote) inRange() bool {
	return m.Verdict.Cause != slow.None && m.Verdict.Cause <= slow.CPU
}
