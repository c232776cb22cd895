package rpc

import (
	"bytes"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/tests/golden"
)

// Package fixtures lists the fields of all requests and replies. These samples fix how a field is encoded.
func TestGoldenMessages(t *testing.T) {
	type body struct {
		Text    string
		Bytes   []byte
		Number  int64
		Time    time.Time
		Map     map[uint32]bool
		Nil     []int
		Renamed bool `json:"other"`
		Omitted int  `cbor:",omitempty"`
	}
	const method Method[body, body] = "method"
	bodies := []body{{"\xff", []byte{1}, -2, time.Unix(3, 4).UTC(), map[uint32]bool{5: true}, nil, true, 0}}
	golden.Check(t, "rpc-requests", bodies, func(b body) []byte { return Frame(method.Request(b)) },
		func(b []byte) (body, error) {
			request, err := ReadRequest(bytes.NewReader(b), len(b))
			if err != nil {
				return body{}, err
			}
			return UnmarshalStrict[body](request.Body)
		})
	golden.Check(t, "rpc-replies", bodies, func(b body) []byte { return Reply(b, nil) }, ParseReply[body])
	golden.Check(t, "rpc-parts", []int{1}, func(n int) []byte { return Part(n) }, nil)
	golden.Check(t, "rpc-errors", []Error{{errs.Busy, "text", "hint"}},
		func(e Error) []byte { return Reply(nil, hint.Add(errs.New(e.Kind, "%s", e.Text), "%s", e.Hint)) },
		func(b []byte) (Error, error) {
			err := ParseError(b)
			return Error{errs.KindOf(err), err.Error(), hint.Of(err)}, nil
		})
}
