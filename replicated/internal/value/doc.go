// Package value encodes the states, arguments and replies of replicated objects.
//
// A replica that has loaded a snapshot must behave like one that has not, and replicas compare
// hashes of their states. General formats such as CBOR and gob cannot offer that: they separate
// shared pointers, decode a time into the reader's zone, and drop the fields that the reader lacks.
//
// # Encoding
//
// A value is a tag byte and what the table lists. Numbers are varints, and bytes follow their
// length.
//
//	zero     nothing: the zero value of any type
//	true     nothing
//	int      the number; uint likewise
//	float    8 bytes: the bits of a float64, little-endian
//	bytes    a string or bytes
//	encoded  the output of a type that encodes itself, as bytes
//	list     the length and the elements
//	map      the length, and keys and values in the order of the encoded keys
//	struct   names and values of the fields that are not zero, ordered by name; then an empty name
//	time     seconds since 1970, nanoseconds, kind of zone, its name, its offset in seconds
//	pointer  the value to which it points
//	later    nothing: a pointer whose value follows the root, so that a long chain needs no deep stack
//	shared   a list, bytes or a map
//	ref      the index of an earlier pointer, later or shared
//	shapes   the version of the type, a count, and that many shapes as bytes; then the root
//	opaque   the index of a shape, and the output of a type that encodes itself, as bytes
//
// Only arguments have the last two, and one begins with shapes only if it has an opaque value.
//
// Zero fields are left out, so adding a field changes no encoding until a program sets it.
//
// # Guarantees
//
//   - Equal values have equal encodings, unless a type that encodes itself says otherwise.
//   - A decoded state equals the encoded one, and shares memory within itself in the same way.
//   - A decoded message does not depend on the machine that decodes it.
package value
