package shards

import (
	"errors"
	"slices"

	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/wire"
	"dfs/shards/repair"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// logServer answers the fetch requests of peers. It reads the log in the background.
type logServer struct {
	*env
	log      readLog
	hashes   logmeta.Hashes
	order    *order
	gaps     *repair.GapRepairer
	fetching *fetchState
	canServe func(wire.FetchReq) (now, later bool)
	onServed func(to ids.NodeID, bytes int)

	pending []fetchRequest             // requests that wait for the local log to be complete
	cursors map[ids.NodeID]fetchCursor // where each peer's next request should continue
}

type fetchRequest struct {
	wire.FetchReq
	peer ids.NodeID
}

// fetchCursor is the end of a served piece. It saves the next request a seek.
type fetchCursor struct {
	after ids.Version
	hash  uint64         // of the peer's log, once it has appended the piece
	lsn   versionlog.LSN // position of the next record
	// served is the size of the piece. It includes reclaimed data, which is progress for the peer
	// although it is not sent.
	served int
}

func (s *logServer) onRequest(from ids.NodeID, m wire.FetchReq) {
	q := fetchRequest{m, from}
	if q.Ballot == wire.ForGapRepair {
		s.serve(q)
		return
	}
	s.dropPending(from) // a new request supersedes the old one
	s.pending = append(s.pending, q)
	s.servePending()
}

func (s *logServer) onPeerDown(p ids.NodeID) {
	delete(s.cursors, p)
	s.dropPending(p)
}

func (s *logServer) dropPending(p ids.NodeID) {
	s.pending = slices.DeleteFunc(s.pending, func(q fetchRequest) bool { return q.peer == p })
}

// servePending answers the requests for which the log is complete, and drops those of old ballots.
func (s *logServer) servePending() {
	remaining := s.pending[:0]
	for _, q := range s.pending {
		if now, later := s.canServe(q.FetchReq); now {
			s.serve(q)
		} else if later {
			remaining = append(remaining, q)
		}
	}
	s.pending = remaining
}

func (s *logServer) serve(q fetchRequest) {
	limit := s.fetching.validUpTo()
	applied := s.order.lastPrefix()
	var cursor *fetchCursor
	c, ok := s.cursors[q.peer]
	if ok && c.after == q.After.Version && c.after <= limit && (c.hash == q.Hash || q.Ballot == wire.ForGapRepair) {
		cursor = &c
	}
	delete(s.cursors, q.peer) // restored only if the response continues the peer's log
	s.loop.Work(func() {
		resp, next, err := s.readPiece(q.FetchReq, cursor, limit)
		if err != nil {
			s.repairAndRetry(q, err)
			return
		}
		// In an idle group, compaction may have dropped even the last operation. A peer that has the same
		// log needs nothing. A state transfer would leave that peer at the same version, so it would never end.
		hasAll := q.After == applied.Position && q.Hash == applied.Hash && applied.Version <= limit
		if resp.Status == wire.FetchCompacted && q.Ballot != wire.ForGapRepair && hasAll {
			resp.Status = wire.FetchDone
		}
		if cursor == nil && q.Ballot != wire.ForGapRepair && !s.compare(q.FetchReq, &resp, applied) {
			next = nil
		}
		msg := resp.Encode()
		s.loop.Post(func() {
			served := 0
			if next != nil {
				s.cursors[q.peer] = *next
				served = next.served
			}
			s.loop.Fabric.Send(q.peer, msg)
			s.onServed(q.peer, served)
		})
	})
}

// compare checks the requester's hash against the local log, and amends the response. It reports
// false if the logs differ. If corruption keeps it from computing the hash, it lets the fetch proceed:
// the view change that admits the requester compares the hashes of the whole logs.
func (s *logServer) compare(q wire.FetchReq, resp *wire.FetchResp, applied logmeta.Prefix) (same bool) {
	switch {
	case resp.Status.Truncates():
		common, _ := s.hashes.UpTo(resp.Common, applied)
		resp.Hash = common.Hash
	case resp.Status == wire.FetchCompacted && s.hashes.Lacks(landmark.Landmark(q.Landmark)): // G21
		resp.Status = wire.FetchForgotten
	case resp.Status == wire.FetchMore, resp.Status == wire.FetchDone:
		local, err := s.hashes.UpTo(q.After.Version, applied)
		if err == nil && local.Version == q.After.Version && local.Hash != q.Hash {
			resp.Status = wire.FetchDiverged
			resp.Records = nil
			return false
		}
	}
	return true
}

// repairAndRetry handles a failure to read the log for q. It runs in the background.
func (s *logServer) repairAndRetry(q fetchRequest, readErr error) {
	done := func(err error) {
		switch {
		case q.Ballot == wire.ForGapRepair: // the peer retries by itself
		case err != nil:
			s.logger.Error("cannot serve the log", "peer", q.peer, "err", readErr, "reason", err)
		default:
			s.pending = append(s.pending, q)
			s.servePending()
		}
	}
	if c := versionlog.CorruptionOf(readErr); c != nil && c.InMetadata {
		s.gaps.Repair(c.LSN, done)
	} else {
		done(readErr)
	}
}

var errDiverged = errors.New("different operation at the same version")

// readPiece builds the response to q from the records up to version limit. It starts at cursor, or
// seeks if that is nil. The returned cursor is nil unless the response continues the peer's log.
func (s *logServer) readPiece(
	q wire.FetchReq, cursor *fetchCursor, limit ids.Version,
) (wire.FetchResp, *fetchCursor, error) {
	after := q.After.Version
	resp := wire.FetchResp{Ballot: q.Ballot, After: after, Status: wire.FetchDone}
	next := fetchCursor{after: after, hash: q.Hash}
	common := after // the last local version that does not exceed after
	if cursor != nil {
		next.lsn = cursor.lsn
	} else {
		next.lsn, common = s.log.Locate(min(after, limit))
	}
	var records []byte
	maxBytes := wire.PieceBytes - len(resp.Encode())
	mismatch := wire.FetchSourceEnds
	err := s.scan(next.lsn, after, func(lsn, end versionlog.LSN, r record.Record) error {
		h := r.Header()
		switch {
		case h.Kind != record.Op:
			return nil
		case h.Version > limit:
			return errStopScan
		case h.Version == after && h.Timestamp != q.After.Time:
			return errDiverged
		case h.Version <= after:
			common = h.Version
			return nil
		case common != after:
			mismatch = wire.FetchTruncate
			return errStopScan
		case len(records) > maxBytes:
			resp.Status = wire.FetchMore
			next.lsn = lsn
			return errStopScan
		}
		records = append(records, r...)
		next.after = h.Version
		next.hash = r.Chain(next.hash)
		next.lsn = end
		next.served += len(r)
		if r.Reclaimed() {
			next.served += r.DataLen()
		}
		return nil
	})
	if len(records) > 0 && versionlog.CorruptionOf(err) != nil {
		// the next request deals with the corruption
		resp.Status = wire.FetchMore
		err = nil
	}
	// Read the horizon after the scan: compaction may have dropped records meanwhile.
	switch _, horizon := s.log.CompactionHorizon(); {
	case horizon > 0 && after <= horizon:
		resp.Status = wire.FetchCompacted
	case errors.Is(err, errDiverged):
		resp.Status = wire.FetchDiverged
	case err != nil && !errors.Is(err, errStopScan):
		return wire.FetchResp{}, nil, err
	case common != after:
		resp.Status = mismatch
		resp.Common = common
	default:
		resp.Records = records
		return resp, &next, nil
	}
	return resp, nil, nil
}

// scan is like Log.Scan, but also passes each record's end, and tolerates some corruption. An
// operation with corrupt data is passed without it, for the peer to backfill elsewhere. Corrupt
// metadata is skipped if it hides only versions before needed.
func (s *logServer) scan(
	from versionlog.LSN, needed ids.Version, fn func(lsn, end versionlog.LSN, r record.Record) error,
) error {
	for {
		err := s.log.Scan(from, func(lsn versionlog.LSN, r record.Record) error {
			return fn(lsn, lsn+versionlog.LSN(r.Size()), r)
		})
		corrupt := versionlog.CorruptionOf(err)
		if corrupt == nil {
			return err
		}
		from = corrupt.Next
		if corrupt.InMetadata {
			next, readErr := s.log.Metadata(corrupt.Next)
			if readErr != nil || next.Kind() != record.Op || next.Header().Version > needed {
				return err // skipping would leave a hole in the peer's log
			}
			continue
		}
		meta, readErr := s.log.Metadata(corrupt.LSN)
		if readErr != nil {
			return err
		}
		if meta.Kind() == record.Op {
			if err := fn(corrupt.LSN, from, meta.WithoutData()); err != nil {
				return err
			}
		}
	}
}
