package order

import (
	"testing"

	"dfs/internal/streams"
	"dfs/tests/golden"
)

func TestGoldenEncodings(t *testing.T) {
	from := streams.MemberID{Node: 1, Incarnation: 2, Session: 3}
	var events []byte
	for _, e := range []Event{
		{Action: Open, Conn: 5, Bytes: 6}, {Action: Data, Conn: 5, Data: []byte("data")}, {Action: Credit, Conn: 5, Bytes: 7},
		{Action: Close, Conn: 5}, {Action: Reset, Conn: 5},
	} {
		events = AppendEvent(events, e)
	}
	messages := []Message{{Kind: Input, From: from, Ref: 4, Events: events}, {Kind: Tick, From: from, Ref: 4, Calls: 5}}
	for kind := Check; kind <= Abort; kind++ {
		messages = append(messages, Message{Kind: kind, From: from, Ref: 4, Digest: true, Cost: 5, Size: 6})
	}
	golden.Check(t, "service-messages", messages, func(m Message) []byte { return m.Append(nil) }, Decode)
	golden.Check(t, "service-headers", []Header{{
		Running: true, Epoch: 4, Saver: from, Ready: []streams.MemberID{from}, Conflict: Conflict{5, 6},
		phase: streams.Position{Version: 7, Time: 8}, stepped: 9, slots: map[streams.MemberID]uint64{from: 10}, lastSlot: 11,
		open: map[uint64]bool{12: true, 13: true},
	}}, func(h Header) []byte { return h.Encode() }, DecodeHeader)
}
