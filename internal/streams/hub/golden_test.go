package hub

import (
	"testing"

	"dfs/internal/streams"
	"dfs/tests/golden"
)

func TestGoldenMessages(t *testing.T) {
	id := streams.ID{Name: "name", Shard: 1}
	at := streams.Position{Version: 2, Time: 3}
	var queries []query
	for kind := range numQueries {
		queries = append(queries, query{kind: kind, stream: id, at: at, index: 4, eager: true, poll: 5})
	}
	golden.Check(t, "hub-queries", queries, func(q query) []byte { return q.encode() }, decodeQuery)
	golden.Check(t, "hub-answers", []answer{{
		entries: []streams.Entry{{Position: at, Sender: 4, Data: []byte("data")}},
		state:   streams.State{Spec: []byte("spec")}, section: []byte("chunk"),
	}}, func(a answer) []byte { return a.encode() }, decodeAnswer)
	golden.Check(t, "hub-node-requests", []nodeRequest{
		{fetch: true, group: 4, stream: id, after: at},
		{to: streams.MemberID{Node: 1, Incarnation: 2, Session: 3}, body: []byte("body")},
	}, func(q nodeRequest) []byte { return q.encode() }, decodeNodeRequest)
}
