package wire

import (
	"errors"
	"math"
	"reflect"
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tagged"
	"dfs/shards/slow"
	"dfs/tests/golden"
	"dfs/versionlog"
)

var payload = []byte{0xaa}

var messages = []Message{
	Views{payload},
	FetchReq{1, Position{3, 4}, 5, Position{6, 7}},
	FetchResp{1, 3, FetchDone, 0, 0, payload},
	FetchResp{1, 3, FetchTruncate, 5, 6, nil},
	Ping{},
	Ping{&DiskReport{128, Position{2, 3}, -5, true, false, nil}},
	Ping{&DiskReport{Others: []OtherDisk{{1, 2, -1}, {3, 4, 1}}}},
	Shutdown{},
	RepairReq{1},
	RepairResp{1, payload},
	BackfillReq{1, []ids.Version{2, 3}},
	BackfillResp{1, payload},
	StateReq{1, 2, true, 0, nil},
	StateReq{1, 2, false, 3, []versionlog.Sum{{0xaa}}},
	StateResp{1, 2, payload},
	SlowReport{slow.Report{
		View: 1, Alert: true, Load: slow.Load{Sync: 2, Busy: 3, Logged: 4}, Cause: slow.Disk, Lag: 5, Backlog: 6,
		Received: 7, Rate: 10, Accused: []ids.NodeID{8}, Lagging: []ids.NodeID{9},
	}},
	Probe{1, true, payload},
	Demote{1, slow.Verdict{Node: 2, Cause: slow.Link, Rate: 3}},
	TrimConfirmed{1},
	Floor{1, 2},
	Compare{1, 2, []ids.NodeID{3}},
	Digest{Compare{1, 2, []ids.NodeID{3}}, 4, 5, 6},
}

var pieces = []Piece{
	{Kind: PieceRows, Rows: []index.Change{{Key: payload, Value: []byte{}}}},
	{Kind: PieceSegment, Segment: versionlog.Piece{Number: 1, Size: 2, Off: 3, Data: payload}},
	{Kind: PieceEnd, End: 1},
	{Kind: PieceFailed},
	{Kind: PieceKept, Segment: versionlog.Piece{Number: 1, Size: 2, Kept: true}},
}

// Nodes of different releases exchange these bytes during an upgrade.
func TestGoldenMessages(t *testing.T) {
	golden.Check(t, "engine-messages", messages, Message.Encode, Decode)
	golden.Check(t, "engine-pieces", pieces, EncodePiece, DecodePiece)
	for kind := range byte(math.MaxUint8) {
		_, err := Decode([]byte{kind})
		hasSample := slices.ContainsFunc(messages, func(m Message) bool { return m.Encode()[0] == kind })
		if !hasSample && !errors.Is(err, tagged.ErrUnknown) {
			t.Errorf("message type %d has no sample", kind)
		}
	}
}

func TestFieldsOutOfRange(t *testing.T) {
	tooMany := make([]ids.NodeID, maxNodes+1)
	for i, m := range []Message{
		Ping{&DiskReport{Total: -1}},
		Ping{&DiskReport{Others: []OtherDisk{{Total: -1}}}},
		Compare{Suspects: tooMany},
		Digest{Compare: Compare{Suspects: tooMany}},
		BackfillReq{},
		StateReq{Kept: make([]versionlog.Sum, MaxPieces+1)},
		SlowReport{slow.Report{Lag: -1}},
		SlowReport{slow.Report{Cause: slow.CPU + 1}},
		SlowReport{slow.Report{Accused: tooMany}},
		Demote{},
	} {
		if _, err := Decode(m.Encode()); errs.KindOf(err) != errs.Corrupt {
			t.Errorf("case %d, %T: %v", i, m, err)
		}
	}
}

func checkRoundTrip[T any](t *testing.T, v T, encode func(T) []byte, decode func([]byte) (T, error)) {
	t.Helper()
	if got, err := decode(encode(v)); err != nil || !reflect.DeepEqual(got, v) {
		t.Errorf("WI2: %#v decodes as %#v, %v", v, got, err)
	}
}

// FuzzDecode checks WI1 and WI2 for messages and pieces.
func FuzzDecode(f *testing.F) {
	for _, m := range messages {
		b := m.Encode()
		f.Add(b)
		f.Add(b[:len(b)/2])
	}
	for _, p := range pieces {
		f.Add(EncodePiece(p))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		checkInput(t, b, Message.Encode, Decode)
		checkInput(t, b, EncodePiece, DecodePiece)
	})
}

func checkInput[T any](t *testing.T, b []byte, encode func(T) []byte, decode func([]byte) (T, error)) {
	if v, err := decode(b); err == nil {
		checkRoundTrip(t, v, encode, decode)
	} else if errs.KindOf(err) != errs.Corrupt {
		t.Errorf("WI1: got %v, want errs.Corrupt", err)
	}
}
