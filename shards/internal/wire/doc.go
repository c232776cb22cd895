// Package wire defines the control messages that engines exchange, and their encoding. Operations
// in a view do not use them: those travel through the multicast rings.
//
// A message is a type byte followed by its fields, which package tagged encodes. The messages that
// end in a byte slice, such as log records, are the exception, because neither side should copy
// those bytes. Their fields are in the order of declaration, little-endian and of fixed width. The
// slice has no length prefix, so a sender can encode the message without it and append the bytes.
//
// Invariants
//
//	WI1  Decoding never panics, and fails only with errs.Corrupt.
//	WI2  Encoding a decoded value and decoding it again yields an equal value.
package wire
