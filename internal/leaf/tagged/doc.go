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
// # What is encoded by hand
//
// This package uses reflection, copies all bytes, and encodes each decoded value again to check it.
// These encodings therefore stay positional:
//
//   - Operations that system calls cause, and their results: those on names, attributes, contents and
//     locks. Leases and rights are among them, because a lookup or an open may wait for one.
//   - What accompanies each operation or call: log records, envelopes, the router's requests, the
//     appends and reads of streams, calls of objects, and the input and ticks of a service.
//   - Rows of the index and other records that a replica keeps with its data. Most reads decode rows,
//     often only in part.
//   - Bulk data: the rows and pieces of a shard move, a state transfer or a backup, and the snapshots
//     in the export of an object. The other fields of a move's step and of an export are tagged.
//   - The result of a rare operation if it is a single value, such as "repeat this step". A new
//     field of the operation can ask for a different result.
//   - What the replicas of an object report about themselves. They may run different releases of a
//     program, so the decoder ignores added fields.
//
// # Other uses of CBOR
//
// Three packages configure the library themselves. Package rpc keys fields by name, and must ignore
// the unknown fields of a reply. Package fusefs hands over millions of nodes, more than MaxElements,
// while the mount is paused. Package losses writes notes during system calls, as arrays without keys,
// and no note outlasts a boot.
//
// Those packages lack the guarantees below. So tests/policy checks all structs for repeated keys. And
// a byte array in their types needs a method UnmarshalBinary that checks the length, as
// identity.Fingerprint has (findings/cbor-resizes-byte-string.sh).
//
// # Guarantees
//
//   - Equal values have equal encodings, and Unmarshal accepts only what Marshal can produce.
//   - No field is dropped silently. Marshal and Unmarshal panic for a struct with a field that is
//     unexported, has no key or repeats a key, so any test that uses the type finds the mistake.
//   - No input makes Unmarshal panic. A decoded list or map has at most MaxElements elements, and
//     no more than the input has bytes. The caller checks any tighter limits.
package tagged
