// Package recall has what leases (package lease) and the rights to files (package rights) have in
// common on a mount. Both are one protocol with different rows in the namespace.
//
// A holder may use what it holds for a Term, which it renews by a linearizable read that shows no
// recall. A waiter recalls what is in its way. If the holder does not answer within
// namespace.RevokeAfter, the holder's last term is over, and the waiter revokes. The two machines
// compare no clocks. A waiter has Patience with a holder that a stalled group may keep from
// answering.
//
// All times are readings of one monotonic clock, which must go on while the machine is suspended.
// Otherwise a laptop would wake up with the rest of its term, long after a revocation.
package recall
