package wire

import (
	"testing"

	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/landmark"
	"dfs/shards/group"
	"dfs/tests/golden"
)

func TestGoldenMessages(t *testing.T) {
	const maxSub = 100
	var requests []*Request
	for v := VerbOpen; v < NumVerbs; v++ {
		q := &Request{
			Verb: v, Flags: FlagTracked | FlagEager, Group: 2, Session: 3, ID: 4, Clock: 5, Skipped: 6, Sub: 7, At: 8,
			Format: dataformat.First, Version: 9, Limit: 10, Key: []byte("key"), End: []byte("end"), Data: []byte("data"),
			Envelope: group.Envelope{Incarnation: 11},
		}
		switch v {
		case VerbOpen:
			q.Landmark = landmark.Landmark{Version: 12, Time: 13}
		case VerbSubmit:
			q.Envelope = group.Envelope{Lane: 1, Incarnation: 11, Mount: 12, Counter: 14, Oldest: 13, Seals: 15, Op: []byte("op")}
		case VerbChangedKeys:
			q.After = 12
		case VerbFetch:
			q.Spans = []Span{{Sub: 12, Key: []byte("a"), Query: []byte("query"), Limit: 13}, {Key: []byte("d12345678")}}
		}
		requests = append(requests, q)
	}
	requests = append(requests, &Request{
		Verb: VerbSubmit, Format: dataformat.Conditions,
		Envelope: group.Envelope{Incarnation: 11, Counter: 14, Oldest: 13, After: 1, Op: []byte("op")},
	})
	golden.Check(t, "router-requests", requests, (*Request).Encode,
		func(b []byte) (*Request, error) { return DecodeRequest(b, maxSub) })

	rows := []group.Row{{Key: []byte("key"), Value: []byte("value"), Since: 20}, {Key: []byte("gone"), Deleted: true}}
	golden.Check(t, "router-responses", []*Response{
		{
			Group: 1, Session: 2, ID: 3, Kind: 4, Text: "text", At: 5, Version: 6, Durable: 7, Skipped: 8, Format: dataformat.First,
			Landmark: landmark.Landmark{Version: 9, Time: 10}, Body: []byte("body"), Rows: rows, More: true,
			Changes: []group.Change{{At: 11, Sub: 12, Origin: 13, Op: []byte("op"), Keys: []uint64{14}, Rows: rows[:1]}},
			Fetched: []Fetched{{At: 15, Rows: rows[1:], Data: []byte("data")}},
		},
		// Each flag is set in another selection of these.
		{Ended: true, Full: true, Slowed: true}, {Full: true, Cacheable: true}, {Slowed: true, Reset: true},
		{Cacheable: true}, {Ended: true},
	}, (*Response).Encode, func(b []byte) (*Response, error) { return DecodeResponse(b, maxSub) })

	golden.Check(t, "router-node-calls", []*NodeMessage{
		{Verb: VerbNodeCall, ID: 1, Clock: 2, Depends: []Dependency{{3, 4}}, Body: []byte("body")},
		{Verb: VerbNodeReply, ID: 1, Failed: true}, {Verb: VerbNodeCancel, ID: 1}, {Verb: VerbNodeQuery, ID: 1},
	}, (*NodeMessage).Encode, DecodeNodeMessage)

	checks := []LoanCheck{{Sub: 1, First: 2, Sums: []checksum.Sum{{CRC: 3, Before: 4, After: 5}, {CRC: 6}}}}
	golden.Check(t, "router-loan-checks", checks, LoanCheck.Encode, DecodeLoanCheck)
}
