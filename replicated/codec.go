package replicated

import (
	"bytes"
	"cmp"
	"encoding"
	"fmt"
	"math"
	"math/big"
	"reflect"
	"strings"

	"github.com/fxamacker/cbor/v2"
)

// The options make a round trip exact, and lift the limits that are meant for untrusted input.
var (
	encoder = must(cbor.EncOptions{
		Time: cbor.TimeRFC3339Nano, NaNConvert: cbor.NaNConvertNone, InfConvert: cbor.InfConvertNone,
	}.EncMode())
	decoder = must(cbor.DecOptions{
		UTF8: cbor.UTF8DecodeInvalid, MaxNestedLevels: math.MaxUint16,
		MaxArrayElements: math.MaxInt32, MaxMapPairs: math.MaxInt32,
	}.DecMode())
)

func must[V any](v V, err error) V {
	if err != nil {
		panic(err)
	}
	return v
}

// A codec converts the arguments or replies of one Go type.
type codec[V any] struct {
	encode func(v V) ([]byte, error) // may share memory with v
	decode func(b []byte) (V, error) // copies what it keeps
}

// newCodec returns the codec of V. Bytes, empty structs and types that encode themselves bypass CBOR.
func newCodec[V any]() codec[V] {
	switch any((*V)(nil)).(type) {
	case *[]byte:
		return any(codec[[]byte]{
			encode: func(v []byte) ([]byte, error) { return v, nil },
			decode: func(b []byte) ([]byte, error) { return append([]byte(nil), b...), nil },
		}).(codec[V])
	case *struct{}:
		return codec[V]{
			encode: func(V) ([]byte, error) { return nil, nil },
			decode: func([]byte) (v V, _ error) { return v, nil },
		}
	case binaryValue:
		return codec[V]{
			encode: func(v V) ([]byte, error) { return any(&v).(binaryValue).MarshalBinary() },
			decode: func(b []byte) (v V, err error) {
				err = any(&v).(binaryValue).UnmarshalBinary(bytes.Clone(b))
				return v, err
			},
		}
	}
	return codec[V]{
		encode: func(v V) ([]byte, error) { return encoder.Marshal(v) },
		decode: func(b []byte) (v V, err error) {
			err = decoder.Unmarshal(b, &v)
			return v, err
		},
	}
}

// append appends the encoding of v to buf.
func (c codec[V]) append(buf []byte, v V) ([]byte, error) {
	b, err := c.encode(v)
	return append(buf, b...), err
}

type binaryValue interface {
	encoding.BinaryMarshaler
	encoding.BinaryUnmarshaler
}

type cborValue interface {
	cbor.Marshaler
	cbor.Unmarshaler
}

// checkEncodable fails if CBOR would reject a value of type t or lose a part of it. path names
// the value in the error.
func checkEncodable(t reflect.Type, path string, seen map[reflect.Type]bool) error {
	if seen[t] {
		return nil
	}
	seen[t] = true
	if err := checkEmbedded(t, path); err != nil || encodesItself(t) {
		return err
	}
	switch t.Kind() {
	case reflect.Interface, reflect.Func, reflect.Chan, reflect.Complex64, reflect.Complex128, reflect.Uintptr,
		reflect.UnsafePointer:
		return fmt.Errorf("%s has the type %v, which cannot be encoded", path, t)
	case reflect.Map:
		if err := checkEncodable(t.Key(), path+"[key]", seen); err != nil {
			return err
		}
		fallthrough
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return checkEncodable(t.Elem(), path, seen)
	case reflect.Struct:
		for field := range t.Fields() {
			if err := checkField(field, path+"."+field.Name, seen); err != nil {
				return err
			}
		}
		return checkNames(t, path, map[string]string{})
	}
	return nil
}

func encodesItself(t reflect.Type) bool {
	if t.Kind() != reflect.Pointer {
		t = reflect.PointerTo(t)
	}
	return t == reflect.TypeFor[*big.Int]() ||
		t.Implements(reflect.TypeFor[binaryValue]()) || t.Implements(reflect.TypeFor[cborValue]())
}

// checkEmbedded rejects a struct that embeds a type such as time.Time. The struct either inherits
// methods that encode only that field, or has it flattened, which drops its unexported fields.
func checkEmbedded(t reflect.Type, path string) error {
	if t.Kind() != reflect.Struct || t.NumField() == 1 && encodesItself(t) {
		return nil
	}
	for field := range t.Fields() {
		if field.Anonymous && encodesItself(field.Type) {
			return fmt.Errorf("%s embeds %v, which encodes itself, so a part would be lost; name the field", path, field.Type)
		}
	}
	return nil
}

// checkNames fails if two fields of a struct, or of those that it embeds, have one encoded name. taken
// maps the names to the paths of their fields.
func checkNames(t reflect.Type, path string, taken map[string]string) error {
	for field := range t.Fields() {
		tag := cmp.Or(field.Tag.Get("cbor"), field.Tag.Get("json"))
		if tag == "-" || field.Name == "_" {
			continue
		}
		name, _, _ := strings.Cut(tag, ",")
		inner, here := field.Type, path+"."+field.Name
		if inner.Kind() == reflect.Pointer {
			inner = inner.Elem()
		}
		flattened := field.Anonymous && name == "" && inner.Kind() == reflect.Struct
		if name = cmp.Or(name, field.Name); flattened {
			name = "embedded " + inner.String() // which also ends a cycle
		}
		if other, ok := taken[name]; ok {
			return fmt.Errorf("%s and %s have the same name, so one would be lost; give it a cbor tag", other, here)
		}
		if taken[name] = here; flattened {
			if err := checkNames(inner, here, taken); err != nil {
				return err
			}
		}
	}
	return nil
}

func checkField(field reflect.StructField, path string, seen map[reflect.Type]bool) error {
	tag, tagged := field.Tag.Lookup("cbor")
	inherited := field.Tag.Get("json") // applies to CBOR too, in the absence of a tag of its own
	switch {
	case tag == "-" || field.Name == "_":
		return nil
	case !field.IsExported() && !(field.Anonymous && field.Type.Kind() == reflect.Struct):
		return fmt.Errorf("%s is not exported and would be lost; export it, or tag it `cbor:\"-\"`", path)
	case !tagged && inherited == "-":
		return fmt.Errorf("%s would be lost because of its json tag; give it a cbor tag", path)
	case !tagged && field.Type.Kind() == reflect.Map && strings.Contains(inherited, ",omitempty"):
		return fmt.Errorf("%s would become nil when empty because of its json tag; give it a cbor tag", path)
	}
	return checkEncodable(field.Type, path, seen)
}

// checkType is checkEncodable for V.
func checkType[V any]() error {
	t := reflect.TypeFor[V]()
	return checkEncodable(t, t.String(), map[reflect.Type]bool{})
}
