package repair

import (
	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/loop"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// Server answers the backfill and repair requests of peers. It reads the log in the
// background, regardless of the view.
type Server struct {
	cfg      Config
	loop     *loop.Loop
	gaps     *GapRepairer
	onServed func(to ids.NodeID, bytes int)
}

// NewServer returns a server, whose methods belong to the event loop. It calls onServed there with
// the size of each backfill response.
func NewServer(l *loop.Loop, cfg Config, gaps *GapRepairer, onServed func(to ids.NodeID, bytes int)) *Server {
	return &Server{cfg: cfg, loop: l, gaps: gaps, onServed: onServed}
}

// OnBackfill sends the requested records that this node has, as far as they fit into a message.
func (s *Server) OnBackfill(from ids.NodeID, m wire.BackfillReq) error {
	if len(m.Versions) > wire.MaxBackfill {
		return errs.New(errs.Corrupt, "backfill request for %d records is too large", len(m.Versions))
	}
	s.loop.Work(func() {
		msg := wire.BackfillResp{ID: m.ID}.Encode()
		for _, v := range m.Versions {
			r := s.recordWithData(v)
			if len(msg)+len(r) > fabric.MaxMessage {
				break // the peer asks again for the rest
			}
			msg = append(msg, r...)
		}
		s.loop.Post(func() {
			s.loop.Fabric.Send(from, msg)
			s.onServed(from, len(msg))
		})
	})
	return nil
}

// OnRepair sends the requested record, or says that this node lacks it.
func (s *Server) OnRepair(from ids.NodeID, m wire.RepairReq) {
	s.loop.Respond(from, func() []byte {
		return wire.RepairResp{Version: m.Version, Record: s.recordWithData(m.Version)}.Encode()
	})
}

// recordWithData returns the record or the copy that holds a version's data, a record marked as
// reclaimed if the data was garbage-collected, or nil if it is missing or unreadable.
func (s *Server) recordWithData(v ids.Version) record.Record {
	r, err := s.recordOrCopy(v)
	if err == nil {
		return r
	}
	s.gaps.RepairCause(err)  // the peer will ask again
	if s.reclaimed(v, err) { // compaction can drop a copy before its original
		h := record.Header{Kind: record.Op, Version: v}
		return record.Build(make([]byte, record.Size(0, 1)), h, nil, []byte{0}).AsReclaimed()
	}
	return nil
}

func (s *Server) recordOrCopy(v ids.Version) (record.Record, error) {
	lsn, err := s.cfg.Log.Find(v)
	if err != nil {
		return nil, err
	}
	r, err := s.cfg.Log.Record(lsn)
	if err != nil || !r.MetadataOnly() || r.Reclaimed() {
		return r, err
	}
	at, ok := s.cfg.Copies.Find(lsn)
	if !ok {
		return nil, &versionlog.MetadataOnlyError{LSN: lsn}
	}
	return s.cfg.Log.Record(at)
}

// reclaimed reports whether reading v failed because its data or its record was garbage-collected.
func (s *Server) reclaimed(v ids.Version, err error) bool {
	_, horizon := s.cfg.Log.CompactionHorizon()
	return errs.KindOf(err) == errs.Stale || errs.KindOf(err) == errs.NotFound && v <= horizon
}
