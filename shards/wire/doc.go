// Package wire has the messages between a router and a gateway, and their encoding. Package router
// describes the protocol.
//
// A router sends each Request within a session, and the gateway answers with a Response. A local
// session takes the same values without encoding them. Two nodes also exchange NodeMessages, which
// belong to no session. The first byte of every message is its Verb.
//
// The decoders accept only messages within the limits of this package (RT7 in package gateway).
package wire
