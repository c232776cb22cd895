package wire_test

import (
	"reflect"
	"testing"

	"dfs/shards/group"
	"dfs/shards/router/routertest"
	"dfs/shards/wire"
)

// RT7: a message is either rejected or survives a round trip.
func FuzzMessage(f *testing.F) {
	for _, b := range routertest.Requests() {
		f.Add(b)
	}
	f.Add((&wire.Response{
		Text: "t", Body: []byte("b"), Rows: []group.Row{{Key: []byte("k")}}, More: true,
		Changes: []group.Change{{Op: []byte("op"), Keys: []uint64{1}, Rows: []group.Row{{Key: []byte("k")}}}},
		Fetched: []wire.Fetched{{At: 1, Rows: []group.Row{{Key: []byte("k")}}}},
	}).Encode())
	f.Add((&wire.NodeMessage{Verb: wire.VerbNodeReply, ID: 1, Depends: []wire.Dependency{{Group: 1, Version: 2}}, Body: []byte("b")}).Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if m, err := wire.DecodeNodeMessage(b); err == nil {
			if again, err := wire.DecodeNodeMessage(m.Encode()); err != nil || !reflect.DeepEqual(m, again) {
				t.Fatalf("call %+v became %+v, %v", m, again, err)
			}
		}
		if c, err := wire.DecodeLoanCheck(b); err == nil {
			if again, err := wire.DecodeLoanCheck(c.Encode()); err != nil || !reflect.DeepEqual(c, again) {
				t.Fatalf("check %+v became %+v, %v", c, again, err)
			}
		}
		if q, err := wire.DecodeRequest(b, 3); err == nil {
			if again, err := wire.DecodeRequest(q.Encode(), 3); err != nil || !reflect.DeepEqual(q, again) {
				t.Fatalf("request %+v became %+v, %v", q, again, err)
			}
		}
		if p, err := wire.DecodeResponse(b, 3); err == nil {
			if again, err := wire.DecodeResponse(p.Encode(), 3); err != nil || !reflect.DeepEqual(p, again) {
				t.Fatalf("response %+v became %+v, %v", p, again, err)
			}
		}
	})
}
