package routertest

import (
	"dfs/shards/group"
	"dfs/shards/wire"
)

// Requests returns an encoded request of each verb, as the seeds of a fuzz test.
func Requests() (all [][]byte) {
	for v := wire.VerbOpen; v < wire.NumVerbs; v++ {
		q := wire.Request{
			Verb: v, Flags: wire.FlagTracked, Session: 1, ID: uint64(v), Sub: 1, At: 1 << 62, Limit: 8, Key: []byte("a"),
		}
		q.Envelope = group.Envelope{Incarnation: 1, Mount: 1, Counter: 1, Op: []byte{1}}
		q.Spans = []wire.Span{{Sub: 1, Key: []byte("a")}, {Key: []byte("d12345678")}}
		all = append(all, q.Encode())
	}
	return all
}
