// Package mountcall lets a command ask the process behind a mount to do something for the caller.
// Unlike the control socket, a mount is open to every user, exists on clients too, and knows the
// caller's credentials from the kernel.
//
// A call is a request and one or more replies of package rpc. It travels in pages, by ioctls
// on a directory that the client opens for that call alone:
//
//	open --> challenge --> send ... send --> receive ... receive --> close
//
// The handler starts with the last page of the request and runs outside the FUSE request loop.
// Closing the directory cancels it, and so does the death of the client. Each call has a file in
// this package with its types, and a handler in package fusefs.
//
// No ioctl waits long for a handler, so a call delays neither a signal nor a live upgrade. An
// upgrade drops the calls in progress, and the client repeats those that are Repeatable.
//
// # Proofs
//
// The mount reads the caller's groups, capabilities and mounts from /proc. Where it cannot, as for a caller
// outside of its PID namespace, it lets the kernel vouch for them. It shows the client probes: files in the
// call's directory that are never listed and last as long as the call. The client makes system calls on
// them that the kernel passes on only for a member of a group, with a capability, or on a writable mount
// (proof.go). A client that proves less gains nothing by that.
//
// # Guarantees
//
//   - A request arrives whole or not at all. Its strings keep their bytes, UTF-8 or not.
package mountcall
