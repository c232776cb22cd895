package object

import (
	"fmt"
	"testing"

	"dfs/internal/streams"
	"dfs/tests/golden"
)

// A program may be two releases older than the other hosts of its object.
func TestGoldenMessages(t *testing.T) {
	var requests []request
	for v := verbQuery; v <= verbFetch; v++ {
		requests = append(requests, request{
			verb: v, stream: streamOf("name", 1), at: streams.Position{Version: 3, Time: 4}, method: 5, handle: 6, section: 7,
			arg: []byte("arg"),
		})
	}
	golden.Check(t, "object-requests", requests, func(q request) []byte { return q.encode() }, decodeRequest)

	replies := []Reply{{Data: []byte("data")}, {Failed, []byte("data"), "text"}, {Panicked, nil, "text"}}
	golden.Check(t, "object-replies", replies, func(r Reply) []byte { return appendReply(nil, r) },
		func(b []byte) (Reply, error) {
			replies, err := decodeReplies(b, 1)
			return append(replies, Reply{})[0], err
		})

	golden.Check(t, "object-methods", []string{"name"},
		func(name string) []byte { return fmt.Append(nil, uint32(MethodOf(name))) }, nil)

	type filter struct {
		epoch   uint64
		methods []Method
	}
	golden.Check(t, "object-filters", []filter{{1, []Method{3, 1 << 31}}},
		func(f filter) []byte { return appendFilter(nil, f.epoch, f.methods) },
		func(b []byte) (f filter, err error) {
			f.epoch, f.methods, err = decodeFilter(b)
			return f, err
		})

	golden.Check(t, "object-members", []memberInfo{{5, 6, 7, 8, fromReplies, 9}}, memberInfo.encode,
		func(b []byte) (memberInfo, error) { return infoOf(streams.Members{{Info: b}}, streams.MemberID{}), nil })
}
