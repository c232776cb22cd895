package router

import (
	"testing"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/landmark"
	"dfs/shards/group"
	"dfs/tests/golden"
)

func TestGoldenMessages(t *testing.T) {
	const maxSub = 100
	var requests []*request
	for v := verbOpen; v < numVerbs; v++ {
		q := &request{
			verb: v, flags: flagTracked | flagEager, group: 2, session: 3, id: 4, clock: 5, skipped: 6, sub: 7, at: 8,
			format: dataformat.First, version: 9, limit: 10, key: []byte("key"), end: []byte("end"), data: []byte("data"),
			envelope: group.Envelope{Incarnation: 11},
		}
		switch v {
		case verbOpen:
			q.landmark = landmark.Landmark{Version: 12, Time: 13}
		case verbSubmit:
			q.envelope = group.Envelope{Lane: 1, Incarnation: 11, Mount: 12, Counter: 14, Oldest: 13, Seals: 15, Op: []byte("op")}
		case verbChangedKeys:
			q.after = 12
		case verbFetch:
			q.spans = []Span{{Sub: 12, Key: []byte("a"), Query: []byte("query"), Limit: 13}, {Key: []byte("d12345678")}}
		}
		requests = append(requests, q)
	}
	requests = append(requests, &request{
		verb: verbSubmit, format: dataformat.Conditions,
		envelope: group.Envelope{Incarnation: 11, Counter: 14, Oldest: 13, After: 1, Op: []byte("op")},
	})
	golden.Check(t, "router-requests", requests, (*request).encode,
		func(b []byte) (*request, error) { return decodeRequest(b, maxSub) })

	rows := []group.Row{{Key: []byte("key"), Value: []byte("value"), Since: 20}, {Key: []byte("gone"), Deleted: true}}
	golden.Check(t, "router-responses", []*response{
		{
			group: 1, session: 2, id: 3, kind: 4, text: "text", at: 5, version: 6, durable: 7, skipped: 8, format: dataformat.First,
			landmark: landmark.Landmark{Version: 9, Time: 10}, body: []byte("body"), rows: rows, more: true,
			changes: []group.Change{{At: 11, Sub: 12, Origin: 13, Op: []byte("op"), Keys: []uint64{14}, Rows: rows[:1]}},
			fetched: []fetched{{at: 15, rows: rows[1:], data: []byte("data")}},
		},
		// Each flag is set in another selection of these.
		{ended: true, full: true, slowed: true}, {full: true, cacheable: true}, {slowed: true, reset: true},
		{cacheable: true}, {ended: true},
	}, (*response).encode, func(b []byte) (*response, error) { return decodeResponse(b, maxSub) })

	golden.Check(t, "router-node-calls", []*nodeMessage{
		{verb: verbNodeCall, id: 1, clock: 2, depends: []dependency{{3, 4}}, body: []byte("body")},
		{verb: verbNodeReply, id: 1, failed: true}, {verb: verbNodeCancel, id: 1}, {verb: verbNodeQuery, id: 1},
	}, (*nodeMessage).encode, decodeNodeMessage)
}
