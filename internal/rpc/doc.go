// Package rpc defines the typed requests that the processes of dfs send each other, and their
// encoding. A request is declared once, as a Method with the types of its argument and its reply:
//
//	const Resize rpc.Method[ResizeRequest, Size] = "resize"
//
//	Resize.Handle(mux, server.resize)                       // the server
//	size, err := Resize.Call(ctx, transport, request)       // the caller
//
// The package starts no goroutine and reads no clock, so the simulators can run it. A transport moves
// the bytes, authenticates the caller, limits the size of messages and cancels handlers:
//
//	a Unix socket, one call each    internal/api/control      commands to a node
//	a TLS connection, one call      internal/node/membership  joining and leaving
//	the link of a client            internal/api/clientlink   a client's requests to a node
//	a router session                shards/remote             calls to a replica of any group
//	the ioctls of a mount           internal/api/mountcall    commands with the caller's credentials
//	the socket for streams          internal/streams/socket   programs beside a node
//
// The link of a client, the socket for streams and router.CallNode carry many calls at once. Their
// frames and their flow control differ, but all three number, match and cancel calls with Calls.
//
// Operations, reads and stream entries are not Methods. They are too frequent for
// reflection, and have encodings of their own.
//
// # Messages
//
// Messages are CBOR. A request has the name of its method and a body. A reply has either a body or an
// Error, which keeps the kind, the text and the hint of the handler's error. A long answer may come as
// several replies, of which all but the last are marked as parts. Strings keep their bytes, even if
// they are not UTF-8, because file names need not be. On a byte stream, each message follows its
// length, a little-endian uint32.
//
// # Versions
//
// A server refuses a request with a field that it does not know, so an older node never does only a
// part of what was asked. A caller ignores the unknown fields of a reply. So tag a new field of a
// request with omitempty, and give a method a new name if its meaning changes.
//
// The first message of a client or a joining node has a field Build, which the server checks before it
// decodes the rest (BuildOf). That field, the framing of that message and the encoding of the refusal
// must stay the same in all data formats, or the peer could not report why it was refused.
package rpc
