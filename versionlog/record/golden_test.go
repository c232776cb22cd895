package record

import (
	"bytes"
	"fmt"
	"testing"

	"dfs/tests/golden"
)

func TestGoldenRecords(t *testing.T) {
	type parts struct {
		header   Header
		op, data []byte
	}
	build := func(p parts) Record { return Build(make([]byte, Size(len(p.op), len(p.data))), p.header, p.op, p.data) }
	var samples []parts
	for _, kind := range []Kind{Op, View, Mark, Copy} {
		header := Header{
			Version: 6, Timestamp: 7, Position: 8, Origin: 9, Incarnation: 10, Counter: 11, OpLen: 2, DataLen: 100,
			Subgroup: 12, Kind: kind, Durable: 13,
		}
		samples = append(samples, parts{header, []byte("op"), bytes.Repeat([]byte("data"), 25)})
	}
	golden.Check(t, "records", samples, func(p parts) []byte { return build(p) }, func(b []byte) (parts, error) {
		r, err := Parse(b)
		if err != nil {
			return parts{}, err
		}
		return parts{r.Header(), r.Op(), r.Data()}, nil
	})

	r := build(samples[0])
	tombstone := r.Tombstone()
	block := make([]byte, 64)
	tombstone.Erase(block)
	part := make([]byte, 64)
	tombstone.EraseRange(part)
	derived := [][]byte{
		r.WithoutData(), r.AsReclaimed(), BuildPad(make([]byte, 2*HeaderSize), r.Header()), block, part,
		fmt.Append(nil, r.Chain(14)), // replicas compare these hashes
	}
	golden.Check(t, "records-derived", derived, bytes.Clone, nil)
}
