// Package rebuild replaces a replica whose damage package repair cannot mend in place, such as a
// segment file that is missing.
//
// The rest of such a replica may be the last good copy of something, so the replica keeps serving and
// discards nothing (G20 of package shards). It asks its peers in turn for a state transfer, which a
// peer sends only after it has verified all of its own state. After an interruption, the replica
// prefers the same peer, from which the transfer can resume. When the transfer is complete, the replica
// stops with a transfer.ReceivedError, and its owner restarts it on the copy.
package rebuild
