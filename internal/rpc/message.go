package rpc

import (
	"errors"
	"fmt"

	"github.com/fxamacker/cbor/v2"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

const versionHint = "the two sides run different releases of dfs; see: dfs version, and dfs upgrade status"

var (
	encoding = must(cbor.EncOptions{Time: cbor.TimeRFC3339Nano, OmitEmpty: cbor.OmitEmptyGoValue}.EncMode())
	lenient  = decoder(cbor.ExtraDecErrorNone)
	strict   = decoder(cbor.ExtraDecErrorUnknownField)
)

func decoder(extra cbor.ExtraDecErrorCond) cbor.DecMode {
	const unlimited = 1 << 26 // each element takes a byte, so the size of the message is the real limit
	return must(cbor.DecOptions{
		UTF8: cbor.UTF8DecodeInvalid, MaxArrayElements: unlimited, MaxMapPairs: unlimited, ExtraReturnErrors: extra,
	}.DecMode())
}

func must[T any](v T, err error) T {
	if err != nil {
		panic("rpc: " + err.Error())
	}
	return v
}

// Marshal returns the encoding of v. It panics if the type of v has none, as a function or a channel.
func Marshal(v any) []byte { return must(encoding.Marshal(v)) }

// Unmarshal decodes a reply or a notification, and ignores unknown fields. It fails with errs.Invalid.
func Unmarshal[T any](b []byte) (v T, _ error) {
	err := lenient.Unmarshal(b, &v)
	return v, malformed(err)
}

// UnmarshalStrict decodes a request. It fails with errs.Invalid, also for an unknown field.
func UnmarshalStrict[T any](b []byte) (v T, _ error) {
	err := strict.Unmarshal(b, &v)
	return v, malformed(err)
}

// ErrMalformed is the cause of the error for a message that cannot be decoded. If the peer is
// authenticated, that means that it runs an incompatible version of dfs, so a retry does not help.
var ErrMalformed = errors.New("malformed message")

func malformed(err error) error {
	if err == nil {
		return nil
	}
	return hint.Add(errs.Wrap(errs.Invalid, fmt.Errorf("%w: %w", ErrMalformed, err), "decode"), versionHint)
}

// BuildOf returns the field Build of a peer's first message, or zero. It ignores the other fields, which
// may differ between releases.
func BuildOf(message []byte) dataformat.Build {
	m, err := Unmarshal[struct{ Build dataformat.Build }](message)
	if err != nil || m.Build.Validate() != nil {
		return dataformat.Build{}
	}
	return m.Build
}

// CheckSize fails with errs.TooLarge if a message has more than limit bytes. A sender checks first,
// because the receiver of such a message can only hang up.
func CheckSize(message []byte, limit int) error {
	if len(message) > limit {
		return errTooLarge(int64(len(message)), limit)
	}
	return nil
}

func errTooLarge(size int64, limit int) error {
	return errs.New(errs.TooLarge, "message of %d bytes exceeds the limit of %d", size, limit)
}

// A Request is a call as the server receives it.
type Request struct {
	Method string
	Body   cbor.RawMessage
}

// ParseRequest decodes what Method.Request has encoded. It fails with errs.Invalid.
func ParseRequest(b []byte) (Request, error) { return UnmarshalStrict[Request](b) }

type reply[T any] struct {
	Body  T      `cbor:",omitempty"`
	Error *Error `cbor:",omitempty"`
	Part  bool   `cbor:",omitempty"` // more replies follow
}

// Reply returns the message that ends a call: with err unless that is nil, and otherwise with body.
func Reply(body any, err error) []byte {
	if err != nil {
		return Marshal(reply[any]{Error: newError(err)})
	}
	return Marshal(reply[any]{Body: body})
}

// Limit returns reply, or a Reply with the error of CheckSize.
func Limit(reply []byte, limit int) []byte {
	if err := CheckSize(reply, limit); err != nil {
		return Reply(nil, err)
	}
	return reply
}

// Part returns a reply after which the call goes on.
func Part(body any) []byte { return Marshal(reply[any]{Body: body, Part: true}) }

// ParseReply returns the arguments of Reply. It fails with errs.Invalid if b is malformed.
func ParseReply[T any](b []byte) (T, error) {
	body, part, err := parseReply[T](b)
	if part {
		return *new(T), errs.New(errs.Invalid, "received a part of a reply that has no parts")
	}
	return body, err
}

func parseReply[T any](b []byte) (_ T, part bool, _ error) {
	r, err := Unmarshal[reply[T]](b)
	if err == nil && r.Error != nil {
		err = r.Error.withHint()
	}
	if err != nil {
		return *new(T), false, err
	}
	return r.Body, r.Part, nil
}

// ParseError returns the error of a Reply that must have one.
func ParseError(b []byte) error {
	if _, err := ParseReply[None](b); err != nil {
		return err
	}
	return errs.New(errs.Invalid, "received a failure without an error")
}

// An Error is the error that a handler has returned, as the caller gets it. errs.KindOf and hint.Of
// work on it as on the original.
type Error struct {
	Kind errs.Kind
	Text string
	Hint string `cbor:",omitempty"`
}

// maxText is the most bytes of an error's text, and of its hint, that the caller receives.
const maxText = 16 << 10

func newError(err error) *Error {
	text := err.Error()
	next := hint.Of(err)
	return &Error{Kind: errs.KindOf(err), Text: text[:min(len(text), maxText)], Hint: next[:min(len(next), maxText)]}
}

func (e *Error) Error() string { return e.Text }

// Unwrap returns the kind. That is never errs.OK, whatever the peer has sent.
func (e *Error) Unwrap() error {
	if e.Kind == errs.OK {
		return errs.IO
	}
	return e.Kind
}

func (e *Error) withHint() error {
	if e.Hint == "" {
		return e
	}
	return hint.Add(e, "%s", e.Hint)
}

// Answered reports whether err is the server's answer to a call, as opposed to a failure to reach
// the server or to understand it.
func Answered(err error) bool { return errors.As(err, new(*Error)) }
