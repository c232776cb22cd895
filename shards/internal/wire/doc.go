// Package wire defines the control messages that engines exchange, and their encoding. Operations
// in a view do not use them: those travel through the multicast rings.
//
// A message is a type byte followed by its fields in the order of their declaration. Integers are
// little-endian and of fixed width unless noted. A trailing slice has no length prefix, so a sender
// can avoid a copy by encoding the message without it and appending the bytes.
//
// Invariants
//
//	WI1  Decoding never panics, and fails only with errs.Corrupt.
//	WI2  Encoding a decoded value and decoding it again yields an equal value.
package wire
