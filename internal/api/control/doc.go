// Package control implements the administration protocol of a running node. A client connects to a
// Unix socket in the data directory, sends one request and receives one response:
//
//	client  {"protocol":1,"command":"status"}\n
//	node    {"status":{...}}\n            or  {"error":{"kind":7,"text":"...","hint":"..."}}\n
//
// Each is one line of JSON, so socat works as a client. File modes and the peer's user ID are the
// only authentication. The package also manages the lock file of the data directory (Lock, Holder).
//
// Invariants
//
//	C1  A line longer than MaxRequest or MaxResponse is rejected without being buffered whole.
//	C2  Invalid input only yields an error. Unknown fields and commands are errors, so an old node
//	    never silently ignores part of a request.
//	C3  A client that stalls is dropped after Timeout and blocks no other client.
//	C4  Only the owner of the data directory and root can connect.
package control
