package clientlink

import (
	"bytes"
	"maps"
	"slices"
	"testing"

	"dfs/tests/golden"
)

func TestGoldenFrames(t *testing.T) {
	golden.Check(t, "clientlink-frames", slices.Sorted(maps.Keys(bodyLimits)),
		func(k Kind) []byte { return appendFrame(nil, k, []byte("body")[:min(4, bodyLimits[k])]) },
		func(b []byte) (Kind, error) {
			kind, _, err := readHeader(bytes.NewReader(b))
			return kind, err
		})
	golden.Check(t, "clientlink-calls", []uint64{7}, func(id uint64) []byte { return withID(id, []byte("message")) },
		func(b []byte) (uint64, error) {
			id, _, err := cutID(b)
			return id, err
		})
}
