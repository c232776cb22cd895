package wire

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/slow"
	"dfs/versionlog"
)

var payload = []byte{0xaa}

// golden fixes the format: nodes of different releases exchange these bytes during an upgrade.
var golden = []struct {
	message Message
	hex     string
}{
	{Views{payload}, "01 aa"},
	{FetchReq{1, Position{3, 4}, 5, Position{6, 7}},
		"02 a4 0101 02a201030204 0305 04a201060207"},
	{FetchResp{1, 3, FetchDone, 0, 0, payload}, "03 0100000000000000 0300000000000000 01 aa"},
	{FetchResp{1, 3, FetchTruncate, 5, 6, nil},
		"03 0100000000000000 0300000000000000 02 0500000000000000 0600000000000000"},
	{Ping{}, "04 a0"},
	{Ping{&DiskReport{128, Position{2, 3}, -5, true, false, nil}}, "04 a1 01a4 011880 02a201020203 0324 04f5"},
	{Ping{&DiskReport{Others: []OtherDisk{{1, 2, -1}, {3, 4, 1}}}}, "04 a1 01a1 0682 a3010102020320 a3010302040301"},
	{Shutdown{}, "05 a0"},
	{RepairReq{1}, "06 a1 0101"},
	{RepairResp{1, payload}, "07 0100000000000000 aa"},
	{BackfillReq{1, []ids.Version{2, 3}}, "08 a2 0101 02820203"},
	{BackfillResp{1, payload}, "09 0100000000000000 aa"},
	{StateReq{1, 2, true, 0, nil}, "0c a3 0101 0202 03f5"},
	{StateReq{1, 2, false, 3, []versionlog.Sum{{0xaa}}}, "0c a4 0101 0202 0403 05815820aa" + strings.Repeat("00", 31)},
	{StateResp{1, 2, payload}, "0d 0100000000000000 0200000000000000 aa"},
	{SlowReport{slow.Report{
		View: 1, Alert: true, Load: slow.Load{Sync: 2, Busy: 3, Logged: 4}, Cause: slow.Disk, Lag: 5, Backlog: 6,
		Received: 7, Rate: 10, Accused: []ids.NodeID{8}, Lagging: []ids.NodeID{9},
	}}, "0e a1 01aa 0101 02f5 03a3010202030304 0402 0605 0706 0807 090a 0a8108 0b8109"},
	{Probe{1, true, payload}, "0f 0100000000000000 01 aa"},
	{Demote{1, slow.Verdict{Node: 2, Cause: slow.Link, Rate: 3}}, "10 a2 0101 02a3010202010303"},
	{TrimConfirmed{1}, "11 a1 0101"},
	{Floor{1, 2}, "14 a2 0101 0202"},
	{Compare{1, 2, []ids.NodeID{3}}, "12 a3 0101 0202 038103"},
	{Digest{Compare{1, 2, []ids.NodeID{3}}, 4, 5, 6}, "13 a4 01a301010202038103 0204 0305 0406"},
}

var goldenPieces = map[string]Piece{
	"00 01aa 00": {Kind: PieceRows, Rows: []index.Change{{Key: payload, Value: []byte{}}}},
	"01 0100000000000000 0200000000000000 0300000000000000 aa": {
		Kind: PieceSegment, Segment: versionlog.Piece{Number: 1, Size: 2, Off: 3, Data: payload},
	},
	"02 0100000000000000": {Kind: PieceEnd, End: 1},
	"03":                  {Kind: PieceFailed},
	"04 0100000000000000 0200000000000000": {
		Kind: PieceKept, Segment: versionlog.Piece{Number: 1, Size: 2, Kept: true},
	},
}

func TestFormat(t *testing.T) {
	for _, c := range golden {
		checkFormat(t, c.message, c.hex, Message.Encode, Decode)
	}
	for hex, p := range goldenPieces {
		checkFormat(t, p, hex, EncodePiece, DecodePiece)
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

func checkFormat[T any](t *testing.T, v T, hex string, encode func(T) []byte, decode func([]byte) (T, error)) {
	t.Helper()
	if b := encode(v); fmt.Sprintf("%x", b) != strings.ReplaceAll(hex, " ", "") {
		t.Errorf("%#v encodes as %x, want %s", v, b, hex)
	}
	checkRoundTrip(t, v, encode, decode)
}

func checkRoundTrip[T any](t *testing.T, v T, encode func(T) []byte, decode func([]byte) (T, error)) {
	t.Helper()
	if got, err := decode(encode(v)); err != nil || !reflect.DeepEqual(got, v) {
		t.Errorf("WI2: %#v decodes as %#v, %v", v, got, err)
	}
}

// FuzzDecode checks WI1 and WI2 for messages and pieces.
func FuzzDecode(f *testing.F) {
	for _, c := range golden {
		b := c.message.Encode()
		f.Add(b)
		f.Add(b[:len(b)/2])
	}
	for _, p := range goldenPieces {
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
