package group

import (
	"fmt"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/tests/golden"
)

func TestGoldenOperations(t *testing.T) {
	envelopes := []Envelope{
		{Origin: 1, Lane: 2, Incarnation: 9, Mount: 4, Counter: 20, Oldest: 13, Seals: 6, Format: 35, Op: []byte("op")},
		{Origin: 1, Refusal: errs.NoSpace},
		{Origin: 1, Counter: 20, Oldest: 13, Format: 37, After: 5, Op: []byte("op")},
	}
	golden.Check(t, "group-envelopes", envelopes, func(e Envelope) []byte { return e.Encode() }, failing(decodeEnvelope))
	golden.Check(t, "group-puts", []Put{{Key: "key", Revision: 1, Value: []byte("value")}}, Put.Encode, failing(decodePut))
	golden.Check(t, "group-fences", []Fence{{Origin: 1, Mount: 2}}, Fence.Encode, failing(decodeFence))

	const dataLen = 6
	var steps []Step
	for action := Begin; action <= lastAction; action++ {
		steps = append(steps, Step{
			Action: action, Move: 1, Attempt: 2, Seq: 3, Since: 4, Format: 35, Pieces: []Piece{{LSN: 5, Len: dataLen, With: 7}},
			Rows: []Row{{Key: []byte("key"), Value: []byte("value"), Since: 8, Deleted: true}},
		})
	}
	golden.Check(t, "group-steps", steps, func(s Step) []byte { return s.Encode() },
		failing(func(b []byte) (Step, bool) { return decodeStep(b, dataLen) }))

	golden.Check(t, "group-outcomes", []Outcome{{Kind: 1, Timestamp: 2, Body: []byte("body")}},
		func(o Outcome) []byte { return o.append(nil) }, DecodeOutcome)
	golden.Check(t, "group-ownership", []Ownership{{Seals: 1, Owned: []ids.Subgroup{2, 3}}},
		func(o Ownership) []byte { return o.encode() }, DecodeOwnership)

	// A gateway names the changed keys to a router by their hashes.
	golden.Check(t, "group-key-hashes", []string{"key"},
		func(key string) []byte { return fmt.Append(nil, Hash(1, []byte(key))) }, nil)
}

// failing turns the result false of a decoder into an error.
func failing[T any](decode func([]byte) (T, bool)) func([]byte) (T, error) {
	return func(b []byte) (T, error) {
		v, ok := decode(b)
		if !ok {
			return v, errs.Invalid
		}
		return v, nil
	}
}
