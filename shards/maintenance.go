package shards

import (
	"context"

	"dfs/internal/leaf/errs"
	"dfs/shards/gc"
	"dfs/shards/internal/loop"
	"dfs/shards/repair"
	"dfs/versionlog"
)

// These calls combine a component with what the engine knows about missing data.

// Scrub verifies about budget bytes of the log, starting at from, and repairs corrupt records. A
// scrub from 0 also verifies the segment files as a whole, and retries data that backfill has
// skipped. Scrub returns early after a failed repair, because each can take seconds. Damage that
// cannot be repaired in place starts a rebuild; see Rebuilder.
func (n *Node) Scrub(from versionlog.LSN, budget int64) (repair.ScrubResult, error) {
	if from == 0 {
		n.loop.Post(func() { n.backfiller.retrySkipped(n.view) })
	}
	return n.repairer.Scrub(from, budget)
}

// Verify scrubs the whole log. It fails unless the replica then has an intact copy of all data,
// and if the replica stops.
func (n *Node) Verify() (err error) {
	for s := (repair.ScrubResult{}); !s.Done; {
		if s, err = n.repairer.Scrub(s.Next, repair.VerifyBatchBytes); err != nil {
			return err
		}
		if loop.IsClosed(n.loop.Closed()) {
			return n.loop.StoppedError()
		}
		if len(s.Damaged) > 0 {
			return errs.New(errs.Corrupt, "%s", s.Damaged[0])
		}
	}
	if !n.loop.Ask(n.isIntact) {
		return errs.New(errs.Corrupt, "no other replica has supplied some of the data")
	}
	return nil
}

// isIntact reports whether this replica knows of no damage, and has all data.
func (n *Node) isIntact() bool {
	return !n.rebuilder.Damaged() && !n.missing.wanted.nonEmpty && !n.missing.skipped.nonEmpty
}

// BeginErasure returns an erasure that covers all operations that have completed on any node. Once it
// is done, LastErasure returns label. It fails like Sync, and with errs.Unavailable while the log may
// still receive the data of such operations.
func (n *Node) BeginErasure(ctx context.Context, label []byte) (*gc.Erasure, error) {
	if _, err := n.ReadLatest(ctx, 0); err != nil {
		return nil, err
	}
	version := n.Progress().Version
	if err := n.Sync(ctx); err != nil {
		return nil, err
	}
	var erasure *gc.Erasure
	answered := make(chan struct{})
	n.loop.Post(func() {
		if n.missing.backfilled && n.collector.DurableEverywhere().Version >= version {
			erasure = n.collector.NewErasure(label)
		}
		close(answered)
	})
	if n.cfg.Scheduler.Wait(ctx, answered) == nil && erasure != nil {
		return erasure, nil
	}
	return nil, errs.New(errs.Unavailable, "the replica is not up to date")
}

// HasStagedData reports whether Config.Staging may have file data. No erasure covers that data.
func (n *Node) HasStagedData() bool { return n.stateReceiver.HasData() }

// DiscardStagedData starts to delete the files of interrupted state transfers, unless a transfer is
// using them.
func (n *Node) DiscardStagedData() { n.loop.Post(n.stateReceiver.DiscardKept) }
