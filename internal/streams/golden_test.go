package streams

import (
	"fmt"
	"testing"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/tests/golden"
)

func TestGoldenEncodings(t *testing.T) {
	id := ID{Name: "name", Shard: 1}
	m := MemberID{Node: 2, Incarnation: 3, Session: 4}
	golden.Check(t, "streams-operations", []Op{
		{Code: Create, Stream: id, Volatile: true, Spec: []byte("spec"), Replace: true, Old: []byte("old"), Since: 5},
		{Code: Append, Stream: id, Sender: 5, Counter: 6, Count: 7, CreatedBy: 8},
		{Code: Join, Stream: id, Member: m, Info: []byte("info")},
		{Code: Update, Stream: id, Member: m, Ready: true, Epoch: 5},
		{Code: Leave, Stream: id, Member: m},
		{Code: Section, Stream: id, Member: m, At: Position{5, 6}, Index: 7, Last: true},
		{Code: Trim, Stream: id, At: Position{Time: 5}, Keep: 6},
		{Code: Delete, Stream: id, Old: []byte("old")},
		{Code: Confirm, Stream: id, Sender: 5, Counter: 6},
		{Code: Now, Stream: id},
	}, func(o Op) []byte { return o.Encode() }, DecodeOp)

	golden.Check(t, "shards-of-streams", []ID{id, {Name: "other"}},
		func(id ID) []byte { return fmt.Append(nil, id.Subgroup(1024)) }, nil)

	members := Members{{ID: m, Ready: true, Info: []byte("info")}}
	golden.Check(t, "streams-results", []Result{{Position{5, 6}, Position{7, 8}, members, 9, true}},
		func(r Result) []byte { return r.Encode() }, DecodeResult)
	golden.Check(t, "streams-entries", []Entry{{Position{7, 8}, Position{5, 6}, 9, []byte("data"), members, 10}},
		func(e Entry) []byte { return AppendEntry(nil, &e) }, reading(ReadEntry))
	state := State{
		Spec: []byte("spec"), Volatile: true, Created: 5, Head: Position{6, 7}, Start: Position{8, 9}, Appended: 10, Epoch: 11,
		Members: members, Snapshots: []Snapshot{{Position{12, 13}, 14, 15, 16}},
	}
	golden.Check(t, "streams-states", []State{state}, func(s State) []byte { return AppendState(nil, &s) }, reading(ReadState))
}

func reading[T any](read func(*codec.Decoder) T) func([]byte) (T, error) {
	return func(b []byte) (T, error) {
		d := codec.NewDecoder(b)
		v := read(&d)
		if !d.Done() {
			return v, errs.Corrupt
		}
		return v, nil
	}
}
