package ledger

import "context"

// A Sequencer puts the batches of all replicas into one order, and executes them on its own Ledger.
// Its methods are safe for concurrent use.
type Sequencer interface {
	// Submit appends a batch to the sequence. It returns once the batch is on disk and the local
	// replica has executed it.
	Submit(ctx context.Context, batch Batch) (Receipt, error)
	// Digest returns the digest of the local replica, once that has executed all batches for which
	// Submit has returned at any replica.
	Digest(ctx context.Context) (Digest, error)
}
