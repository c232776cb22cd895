package hub

import (
	"bytes"
	"testing"

	"dfs/internal/streams"
)

// reencode checks that what decode accepts has an encoding that it accepts too, and that is stable.
func reencode[T any](t *testing.T, b []byte, decode func([]byte) (T, error), encode func(*T) []byte) {
	if v, err := decode(b); err == nil {
		if again, err := decode(encode(&v)); err != nil || !bytes.Equal(encode(&again), encode(&v)) {
			t.Fatalf("%+v became %+v, %v", v, again, err)
		}
	}
}

// FuzzMessages fuzzes the decoders of all that hubs send each other.
func FuzzMessages(f *testing.F) {
	id, state := stream(1), streams.State{Spec: []byte("spec"), Members: streams.Members{{Ready: true}}}
	entry := streams.Entry{Position: position(2), Prev: position(1), Sender: 1, Data: []byte("data")}
	f.Add((&query{kind: querySection, stream: id, at: position(1), index: 2, poll: longPoll}).encode())
	f.Add((&answer{entries: []streams.Entry{entry}, state: state, section: []byte("chunk")}).encode())
	f.Add((&nodeRequest{fetch: true, stream: id, after: position(1)}).encode())
	f.Add((&nodeRequest{to: streams.MemberID{Node: 1}, body: []byte("request")}).encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		reencode(t, b, decodeQuery, (*query).encode)
		reencode(t, b, decodeAnswer, (*answer).encode)
		reencode(t, b, decodeNodeRequest, (*nodeRequest).encode)
	})
}
