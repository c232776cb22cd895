// Package state lets the requests of a mount read the replicated state, and wait for the cluster. The
// other packages of a mount share its types. Package vfs defines the terms, and numbers the
// invariants.
//
//	Caller           the context of one request: who has made it, and when its waits end
//	Reader           linearizable reads, reads under leases, and reads of the past
//	Call, Result     the outcome of a submitted operation
//	Mutex, Pause     waits for other requests
//	Tasks            work that outlasts its request
//
// # Waiting
//
// The context of a call is usually a Caller. A harmless signal does not end the call's waits, but
// the death of the calling thread does (WaitKillable).
//
// Before a call first waits for anything but the local disk, it calls WillWait. So the goroutine
// that has received a request can begin to serve the request itself, and needs a substitute only
// after WillWait. Nothing has to predict which calls will need another node.
//
// A read that fails finds no rows, which looks like a missing file or a hole. So the read also
// records its error in the reader's index.Scope, the context of one piece of work. The Scope of a
// request is its Caller. After a failed read, the mount submits nothing more for the request, and
// the reply is the read's error.
//
// # Outages
//
// Background work uses one group after another, and skips the groups that are unavailable. A call
// that waits for an unavailable group ends if its caller is killed or asked to stop, or if the
// Store gives up (remote.go, interrupts.go).
package state
