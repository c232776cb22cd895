package socket

import (
	"bufio"
	"bytes"
	"maps"
	"net"
	"slices"
	"testing"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/streams"
	"dfs/tests/golden"
)

func TestGoldenFrames(t *testing.T) {
	var frames []frame
	for k := kindHello; k <= kindHandle; k++ {
		frames = append(frames, frame{kind: k, id: 20, body: []byte("body")})
	}
	golden.Check(t, "socket-frames", frames, func(f frame) []byte { return appendFrame(nil, f.kind, f.id, concat(f.body)) },
		func(b []byte) (frame, error) { return readFrame(bufio.NewReader(bytes.NewReader(b)), nil) })

	builds := []dataformat.Build{{Release: "release", Revision: "revision", Formats: dataformat.Range{Oldest: 1, Newest: 2}}}
	golden.Check(t, "socket-hellos", builds, func(b dataformat.Build) []byte { return encodeHello(b, true) }, nil)
}

// The client writes the bodies of its requests in place, so the samples are calls. None gets an answer.
func TestGoldenRequests(t *testing.T) {
	id := streams.ID{Name: "name", Shard: 1}
	calls := map[string]func(net.Conn){
		"submit": func(c net.Conn) {
			op := &streams.Op{Code: streams.Now, Stream: id}
			newClient(c, nil).Submit(t.Context(), op, []byte("data"), func(streams.Result, error) {})
		},
		"read": func(c net.Conn) { newClient(c, nil).Read(t.Context(), id, streams.Position{Version: 2, Time: 3}, true) },
		"call": func(c net.Conn) {
			newClient(c, nil).Call(t.Context(), streams.MemberID{Node: 1, Incarnation: 2, Session: 3}, []byte("request"))
		},
	}
	golden.Check(t, "socket-requests", slices.Sorted(maps.Keys(calls)), func(name string) []byte {
		program, node := net.Pipe()
		defer node.Close()
		go calls[name](program)
		f, err := readFrame(bufio.NewReader(node), nil)
		must(t, err)
		return append([]byte{byte(f.kind)}, f.body...)
	}, nil)
}
