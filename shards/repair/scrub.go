package repair

import (
	"context"
	"errors"
	"fmt"

	"dfs/internal/leaf/errs"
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
}

// VerifyBatchBytes is how much of the log is verified at a time in the background.
const VerifyBatchBytes = 64 << 20

// Verify checks about budget bytes of the log, starting at from, up to the first corruption. From 0
// it first checks the segment files.
func Verify(log VerifyLog, from versionlog.LSN, budget int64) (ScrubResult, error) {
	s := ScrubResult{Next: from, End: log.End()}
	if from == 0 {
		if err := log.VerifyFiles(); err != nil {
			return s, err
		}
	}
	err := log.Scan(from, func(lsn versionlog.LSN, rec record.Record) error {
		s.Next = lsn + versionlog.LSN(rec.Size())
		s.Records++
		s.Bytes += int64(rec.Size())
		if s.Bytes >= budget {
			return errStopScan
		}
		return nil
	})
	s.Done = err == nil
	if errors.Is(err, errStopScan) {
		err = nil
	}
	return s, err
}

// Scrub is like Verify, but repairs the corrupt records. It returns early after a failed repair. It
// waits for the event loop.
func (r *Repairer) Scrub(from versionlog.LSN, budget int64) (ScrubResult, error) {
	s := ScrubResult{Next: from}
	for {
		part, err := Verify(r.cfg.Log, s.Next, budget-s.Bytes)
		r.ledger.clear(s.Next, part.Next)
		if part.Done {
			r.ledger.clear(s.Next, part.End)
		}
		s.Next = part.Next
		s.End = part.End
		s.Done = part.Done
		s.Records += part.Records
		s.Bytes += part.Bytes
		corrupt := versionlog.CorruptionOf(err)
		if corrupt == nil && errs.KindOf(err) == errs.Corrupt { // a file as a whole
			r.cfg.Rebuild(err)
			s.Done = true
			s.Damaged = append(s.Damaged, err.Error())
			return s, nil
		}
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
			r.cfg.reportIfFinal(err, repairErr)
			size := corrupt.Next - corrupt.LSN
			repairErr = errs.Wrap(kind, repairErr, "the %d bytes up to the next good record are unreadable", size)
		}
		if kind != errs.Stale {
			s.Damaged = append(s.Damaged, fmt.Sprintf("%v: %v", err, repairErr))
		}
		s.Next = corrupt.Next
		return s, nil
	}
}

// repairWithTimeout repairs a record without waiting for absent replicas.
func (r *Repairer) repairWithTimeout(lsn versionlog.LSN) error {
	ctx, cancel := context.WithTimeout(context.Background(), giveUpAfter)
	defer cancel()
	err := r.repairAsync(lsn).wait(ctx, r.loop.Closed())
	if errs.KindOf(err) == errs.Interrupted {
		return errNoCopy
	}
	return err
}

var errStopScan = errors.New("scan stopped")
