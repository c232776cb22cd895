package router

import (
	"bytes"
	"math"
	"testing"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/landmark"
	"dfs/shards"
	"dfs/shards/group"
)

// Messages are built around their data, even if all their numbers are as long as they can be.
func TestDataIsNotCopied(t *testing.T) {
	const long = math.MaxInt64
	check := func(name string, msg *buffers.Ref, want, data []byte) {
		if !bytes.Equal(msg.Bytes(), want) {
			t.Errorf("the %s differs from its encoding", name)
		}
		clear(data)
		if bytes.Equal(msg.Bytes(), want) {
			t.Errorf("the %s has a copy of the data", name)
		}
	}
	filled := func(room int) *buffers.Ref {
		r := buffers.New(room, shards.MaxData)
		r.Bytes()[0] = 1
		return r
	}

	op := make([]byte, 5000)
	buffer := filled(headRoom + len(op))
	q := &request{
		verb: verbSubmit, group: math.MaxUint16, session: long, id: long, clock: long, skipped: math.MaxUint32,
		format: math.MaxUint32, sub: 128, data: buffer.Bytes(), buffer: buffer, envelope: group.Envelope{
			Incarnation: math.MaxUint32, Mount: math.MaxUint32, Counter: long, Oldest: long, Seals: long, Op: op,
		},
	}
	check("request", q.message(), q.encode(), q.data)

	buffer = filled(headRoom)
	p := &response{
		format: math.MaxUint32, group: math.MaxUint16, session: long, id: long, at: long, version: long, durable: long,
		skipped: math.MaxUint32, landmark: landmark.Landmark{Version: long, Time: long},
		body: buffer.Bytes(), buffer: buffer, changes: []group.Change{{At: long, Op: []byte("op")}},
	}
	want := p.encode()
	check("response", p.message(), want, p.body)
}
