package shards

import (
	"context"
	"errors"
	"fmt"

	"dfs/internal/errs"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// ScrubResult describes one call of Scrub.
type ScrubResult struct {
	Next     versionlog.LSN // where the next call should start
	End      versionlog.LSN // where the log ended when the call began
	Done     bool           // the end of the log was reached
	Records  int64          // records verified
	Bytes    int64          // bytes verified
	Repaired int64          // records repaired
	Damaged  []string       // a description of each failed repair
	Lost     int64          // repairs that failed because no peer had an intact copy
}

// Scrub verifies about budget bytes of the log, starting at from, and repairs corrupt records. A
// scrub from 0 also retries data that backfill has skipped. Scrub returns early after a failed
// repair, because each can take seconds.
func (n *Node) Scrub(from versionlog.LSN, budget int64) (ScrubResult, error) {
	if from == 0 {
		n.post(func() { n.backfiller.retrySkipped(n.view) })
	}
	return n.repairer.scrub(from, budget)
}

func (r *repairer) scrub(from versionlog.LSN, budget int64) (ScrubResult, error) {
	s := ScrubResult{Next: from, End: r.log.End()}
	for {
		err := r.log.Scan(s.Next, func(lsn versionlog.LSN, rec record.Record) error {
			s.Next = lsn + versionlog.LSN(rec.Size())
			s.Records++
			s.Bytes += int64(rec.Size())
			if s.Bytes >= budget {
				return errStopScan
			}
			return nil
		})
		if err == nil || errors.Is(err, errStopScan) {
			s.Done = err == nil
			return s, nil
		}
		corrupt := corruption(err)
		if corrupt == nil {
			return s, err
		}
		repairErr := r.repairWithTimeout(corrupt.LSN)
		if repairErr == nil {
			s.Next = corrupt.LSN // verify it again
			s.Repaired++
			continue
		}
		kind := errs.KindOf(repairErr)
		if corrupt.InMetadata {
			size := corrupt.Next - corrupt.LSN
			repairErr = errs.Wrap(kind, repairErr, "the %d bytes up to the next good record are unreadable", size)
		}
		if kind != errs.Stale {
			s.Damaged = append(s.Damaged, fmt.Sprintf("%v: %v", err, repairErr))
		}
		if kind == errs.Unavailable {
			s.Lost++
		}
		s.Next = corrupt.Next
		return s, nil
	}
}

// repairWithTimeout repairs a record without waiting for absent replicas.
func (r *repairer) repairWithTimeout(lsn versionlog.LSN) error {
	ctx, cancel := context.WithTimeout(context.Background(), repairGiveUpAfter)
	defer cancel()
	err := r.repairAsync(lsn).wait(ctx, r.stopped)
	if errs.KindOf(err) == errs.Interrupted {
		return errNoCopy
	}
	return err
}
