// Package tagged encodes the operations, messages and records that are too rare to deserve a
// hand-written encoding (see package codec). The format is deterministic CBOR (RFC 8949, section
// 4.2.1). A struct is a map, and each field declares its key, a small integer:
//
//	type Snapshot struct {
//		Dir  ids.Ino `cbor:"1,keyasint,omitempty"`
//		Name string  `cbor:"2,keyasint,omitempty"`
//	}
//
// A string is encoded as a byte string, because a file name need not be UTF-8. A field with the
// tag `cbor:"-"` is not encoded.
//
// # Changing a type
//
// Fields may be renamed and reordered. A key must keep its type, its options and its meaning. A new
// field needs a new key and the option omitempty, or omitzero if the field is a struct or an array.
// While the new field is zero, the encoding stays the same, so old and new programs understand each
// other.
//
// Once the new field is set, an old program fails with ErrUnknown. Skipping the field would be
// dangerous: the old program would apply a different operation than the other replicas, or rewrite
// a record without the field.
//
// # Guarantees
//
//   - Equal values have equal encodings, and Unmarshal accepts only what Marshal can produce.
//   - No field is dropped silently. Marshal and Unmarshal panic for a struct with a field that is
//     unexported, has no key or repeats a key, so any test that uses the type finds the mistake.
//   - No input makes Unmarshal panic. A decoded list or map has at most MaxElements elements, and
//     no more than the input has bytes. The caller checks any tighter limits.
package tagged
