// Package mountcall lets a command ask the process behind a mount to do something for the caller.
// Unlike the control socket, a mount is open to every user, exists on clients too, and knows the
// caller's credentials from the kernel.
//
// A call is a name, a request and one or more replies, all in CBOR. It travels in pages, by ioctls
// on a directory that the client opens for that call alone:
//
//	open --> send ... send --> receive ... receive --> close
//
// The handler starts with the last page of the request and runs outside the FUSE request loop.
// Closing the directory cancels it, and so does the death of the client. Each call has a file in
// this package with its types, and a handler in package fusefs.
//
// # Invariants
//
//	MC1  Errors keep their kind and hint. Strings keep their bytes, whether or not they are UTF-8.
//	MC2  A call that the mount drops, as in a live upgrade, is repeated only if it is Repeatable.
//	MC3  No ioctl waits long for a handler, so a call never delays a signal or a live upgrade.
package mountcall
