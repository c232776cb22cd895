package wire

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
	buffer := filled(HeadRoom + len(op))
	q := &Request{
		Verb: VerbSubmit, Group: math.MaxUint16, Session: long, ID: long, Clock: long, Skipped: math.MaxUint32,
		Format: math.MaxUint32, Sub: 128, Data: buffer.Bytes(), Buffer: buffer, Envelope: group.Envelope{
			Incarnation: math.MaxUint32, Mount: math.MaxUint32, Counter: long, Oldest: long, Seals: long, Op: op,
		},
	}
	check("request", q.Message(), q.Encode(), q.Data)

	buffer = filled(HeadRoom)
	p := &Response{
		Format: math.MaxUint32, Group: math.MaxUint16, Session: long, ID: long, At: long, Version: long, Durable: long,
		Skipped: math.MaxUint32, Landmark: landmark.Landmark{Version: long, Time: long},
		Body: buffer.Bytes(), Buffer: buffer, Changes: []group.Change{{At: long, Op: []byte("op")}},
	}
	want := p.Encode()
	check("response", p.Message(), want, p.Body)
}
