package shards

import (
	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// dataServer answers the backfill and repair requests of peers. It reads the log in the
// background, regardless of the view.
type dataServer struct {
	*env
	log      readLog
	copies   copyIndex
	gaps     *gapRepairer
	onServed func(to ids.NodeID, bytes int) // called for backfill responses
}

func (s *dataServer) onBackfill(from ids.NodeID, m wire.BackfillReq) error {
	if len(m.Versions) > batchRecords+1 {
		return errs.New(errs.Corrupt, "backfill request for %d records is too large", len(m.Versions))
	}
	s.cfg.Work(func() {
		msg := wire.BackfillResp{ID: m.ID}.Encode()
		for _, v := range m.Versions {
			r := s.recordWithData(v)
			if len(msg)+len(r) > fabric.MaxMessage {
				break // the peer asks again for the rest
			}
			msg = append(msg, r...)
		}
		s.post(func() {
			s.fab.Send(from, msg)
			s.onServed(from, len(msg))
		})
	})
	return nil
}

func (s *dataServer) onRepair(from ids.NodeID, m wire.RepairReq) {
	s.respond(from, func() []byte {
		return wire.RepairResp{Version: m.Version, Record: s.recordWithData(m.Version)}.Encode()
	})
}

// recordWithData returns the record or the copy that holds a version's data, a record marked as
// reclaimed if the data was garbage-collected, or nil if it is missing or unreadable.
func (s *dataServer) recordWithData(v ids.Version) record.Record {
	r, err := s.recordOrCopy(v)
	if err == nil {
		return r
	}
	s.gaps.repairCause(err)  // the peer will ask again
	if s.reclaimed(v, err) { // compaction can drop a copy before its original
		h := record.Header{Kind: record.Op, Version: v}
		return record.Build(make([]byte, record.Size(0, 1)), h, nil, []byte{0}).AsReclaimed()
	}
	return nil
}

func (s *dataServer) recordOrCopy(v ids.Version) (record.Record, error) {
	lsn, err := s.log.Find(v)
	if err != nil {
		return nil, err
	}
	r, err := s.log.Record(lsn)
	if err != nil || !r.MetadataOnly() || r.Reclaimed() {
		return r, err
	}
	at, ok := s.copies.find(lsn)
	if !ok {
		return nil, &versionlog.MetadataOnlyError{LSN: lsn}
	}
	return s.log.Record(at)
}

// reclaimed reports whether reading v failed because its data or its record was garbage-collected.
func (s *dataServer) reclaimed(v ids.Version, err error) bool {
	_, horizon := s.log.CompactionHorizon()
	return errs.KindOf(err) == errs.Stale || errs.KindOf(err) == errs.NotFound && v <= horizon
}
