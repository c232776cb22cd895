package outbox

import (
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/outbox/batch"
	"dfs/internal/fs/stripe"
	"dfs/shards"
	"dfs/shards/router"
)

// A phase says how far an entry has come.
type phase byte

const (
	open      phase = iota // takes further changes; only the last entry of the list is open
	preparing              // its data is being copied, or stored in a chunk
	ready                  // waits for the entries before it
	sending                // the holder of Outbox.sending has it
	sent                   // is in the lane, and will not be sent again
	done                   // has left the list
)

// An entry is a write or a batch. It is guarded by Outbox.mu. The entry of a write implements state.Call.
type entry struct {
	outbox   *Outbox
	number   uint64
	phase    phase
	began    time.Duration
	watchers []func() // run when the entry is sent or done

	write    Write
	bytes    int                 // of the data
	ownData  bool                // write.Data comes from package buffers
	admitted bool                // see router.SubmitOptions.Admitted
	closes   bool                // see contents.Write.Closes; the entry takes no further write
	hasTurn  bool                // the entry counts as a call of Outbox.turns
	piece    *stripe.Piece       // nil unless the data is diverted
	stored   contents.ChunkRange // zero if the data is to go with the operation
	call     *router.Call
	result   shards.Result
	err      error

	batch   *batch.Batch // nil for a write
	closing bool         // the batch takes only further calls on its new files
}

// isAttachment reports whether the entry's operation refers to data in a chunk.
func (e *entry) isAttachment() bool { return e.stored.Len > 0 }

// setPhaseLocked changes the phase of an entry, and wakes those that wait for it.
func (o *Outbox) setPhaseLocked(e *entry, p phase) {
	e.phase = p
	o.changed.Broadcast()
	if p >= sent {
		for _, fn := range e.watchers {
			o.tasks.Go(fn)
		}
		e.watchers = nil
	}
}

func (e *entry) is(other *entry) bool { return e == other }

// Ready implements state.Call.
func (e *entry) Ready() bool {
	o := e.outbox
	o.mu.Lock()
	defer o.mu.Unlock()
	o.collectLocked()
	return e.phase == done
}

// Wait implements state.Call.
func (e *entry) Wait(ctx context.Context) (shards.Result, error) {
	o := e.outbox
	o.mu.Lock()
	defer o.mu.Unlock()
	if err := o.deliverLocked(ctx, e.number, e.is); err != nil {
		return shards.Result{}, err
	}
	return e.result, e.err
}

// Then implements state.Call.
func (e *entry) Then(fn func()) { e.outbox.afterDelivery(e.number, e.is, fn) }
