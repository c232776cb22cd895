package tagged

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"

	"github.com/fxamacker/cbor/v2"
)

// MaxElements is the largest number of elements in a list or a map that Unmarshal accepts. The
// limit does not apply to strings and byte slices.
const MaxElements = 1 << 17

// ErrUnknown is the cause of the error for input that has an unknown field, and therefore probably
// comes from a later version of dfs. Decoders also use it for an unknown opcode.
var ErrUnknown = errors.New("unknown to this version of dfs")

var errNotCanonical = errors.New("encoding is not canonical")

var encoding = must(cbor.EncOptions{
	Sort:          cbor.SortCoreDeterministic,
	ShortestFloat: cbor.ShortestFloat16,
	String:        cbor.StringToByteString,
	OmitEmpty:     cbor.OmitEmptyGoValue,
	Time:          cbor.TimeRFC3339NanoUTC,
}.UserBufferEncMode())

var decoding = must(cbor.DecOptions{
	MaxArrayElements:   MaxElements,
	MaxMapPairs:        MaxElements,
	IndefLength:        cbor.IndefLengthForbidden,
	TagsMd:             cbor.TagsForbidden,
	ByteStringToString: cbor.ByteStringToStringAllowed,
	ByteStringToTime:   cbor.ByteStringToTimeAllowed,
	ExtraReturnErrors:  cbor.ExtraDecErrorUnknownField,
}.DecMode())

func must[T any](v T, err error) T {
	if err != nil {
		panic("tagged: " + err.Error())
	}
	return v
}

// Marshal returns the encoding of v. It panics if the type of v cannot be encoded completely.
func Marshal(v any) []byte { return Append(nil, v) }

// Append appends the encoding of v to b, which typically holds an opcode. It panics like Marshal.
func Append(b []byte, v any) []byte {
	mustHaveKeys(reflect.TypeOf(v))
	buffer := bytes.NewBuffer(b)
	err := encoding.MarshalToBuffer(v, buffer)
	return must(buffer.Bytes(), err)
}

// Unmarshal decodes all of b. The result shares no memory with b, and is zero after an error. The
// error has no errs.Kind, because only the caller knows whether b is an invalid request or a corrupt
// record. For an unknown field, the error wraps ErrUnknown.
func Unmarshal[T any](b []byte) (T, error) {
	mustHaveKeys(reflect.TypeFor[T]())
	var v, zero T
	err := decoding.Unmarshal(b, &v)
	if _, ok := errors.AsType[*cbor.UnknownFieldError](err); ok {
		return zero, fmt.Errorf("a field of %T is %w", zero, ErrUnknown)
	}
	if err != nil {
		return zero, err
	}
	// The library is lenient. For example, it takes null for any value, skips a repeated key, and
	// cuts or pads a byte string to fit an array. Encoding the value again detects all such cases.
	again := bytes.NewBuffer(make([]byte, 0, len(b)))
	err = encoding.MarshalToBuffer(&v, again)
	if err != nil || !bytes.Equal(again.Bytes(), b) {
		return zero, errNotCanonical
	}
	return v, nil
}
