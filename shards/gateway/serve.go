package gateway

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// finishBarrier answers a read for which the engine is ready, unless err is set.
func (s *Session) finishBarrier(q *wire.Request, p *shards.Pending, err error) {
	var state index.Reader
	if err == nil {
		state, err = p.Wait(context.Background())
	}
	switch {
	case s.replica.State(q.Sub) != group.Owned: // the new owner may have later changes (RT3)
		s.respond(q, &wire.Response{Kind: errs.Moved})
	case errs.KindOf(err) == errs.Future:
		s.respond(q, &wire.Response{Kind: errs.Future, Text: err.Error(), At: s.replica.Engine.Physical()})
	case err != nil:
		s.fail(q, err)
	default:
		s.respond(q, &wire.Response{At: index.TimestampOf(state), Version: s.versionRead(q.Sub)})
	}
}

// versionRead returns the version on which a reader of a subgroup's current state depends.
//
// For a data shard whose changes are all durable, it returns 0. Otherwise the read of an old file
// would depend on recent writes to the group's other shards, and an outage of the group would stall
// the reader's lane for no reason.
func (s *Session) versionRead(sub ids.Subgroup) ids.Version {
	progress := s.replica.Engine.Progress()
	if sub != ids.Namespace && s.replica.Changed(sub) <= progress.DurableTime {
		return 0 // no crash can undo what the reader sees, so it does not depend on the group
	}
	return progress.Visible
}

// serve answers a request that reads the index or the log.
func (s *Session) serve(q *wire.Request) {
	if q.Verb == wire.VerbFetch {
		s.fetch(q)
		return
	}
	p, err := s.read(q)
	if err == nil && q.Filter != nil {
		p, err = s.filterPages(*q, p)
	}
	if s.translates(q) && q.Verb == wire.VerbQuery && errs.KindOf(err) == errs.CrossDevice {
		p, err = s.relay(q)
	}
	if err != nil {
		s.fail(q, err)
	} else {
		s.respond(q, p)
	}
}

func (s *Session) read(q *wire.Request) (*wire.Response, error) {
	if !s.replica.Acquire() {
		return nil, errClosed
	}
	defer s.replica.Release()
	p, err := s.execute(q)
	if failed := s.replica.Index.Err(); failed != nil {
		s.replica.Engine.Abandon(failed) // otherwise the conn would come back to this replica
		err = errs.Wrap(errs.Unavailable, failed, "read the index")
	}
	return p, err
}

func (s *Session) execute(q *wire.Request) (*wire.Response, error) {
	switch q.Verb {
	case wire.VerbOpen, wire.VerbSync:
		if refusal := s.checkLandmark(q); refusal != nil {
			return refusal, nil
		}
		return s.checkVersion(q)
	case wire.VerbCall:
		return s.call(q)
	}
	if !StartsReads(s.replica, q.Sub) {
		return &wire.Response{Kind: errs.Moved}, nil
	}
	var p *wire.Response
	var err error
	switch q.Verb {
	case wire.VerbTimeOf:
		p = &wire.Response{}
		p.At, err = s.replica.Engine.TimeOf(q.Version)
	case wire.VerbQuery:
		p, err = s.query(q)
	default:
		p, err = s.rows(q)
	}
	// A move may have begun to delete the rows during the read.
	if !s.replica.State(q.Sub).Readable() {
		return &wire.Response{Kind: errs.Moved}, nil
	}
	return p, err
}

// checkVersion fails the request with errs.Fenced if the group has lost q.Version. A version whose
// record has been compacted away (errs.Stale) does not count as lost.
func (s *Session) checkVersion(q *wire.Request) (*wire.Response, error) {
	// The versions of a view have no gaps. So the log, whose search takes milliseconds, is needed only
	// for a version from another view. Each grant of a lease waits for this check.
	last := s.replica.Engine.Progress().Version
	if q.Version == 0 || q.Version.View() == last.View() && q.Version <= last {
		return &wire.Response{}, nil
	}
	switch _, err := s.replica.Engine.TimeOf(q.Version); errs.KindOf(err) {
	case errs.OK, errs.Stale:
		return &wire.Response{}, nil
	case errs.NotFound:
		return wire.Failure(errs.New(errs.Fenced,
			"group %d lost version %v in a crash, which this mount had written or read", s.replica.ID, q.Version)), nil
	default:
		return nil, errs.Wrap(errs.Unavailable, err, "find version %v", q.Version)
	}
}

func (s *Session) call(q *wire.Request) (*wire.Response, error) {
	method := string(q.Key)
	handler := s.gateway.handler(method)
	if handler == nil {
		return nil, errs.New(errs.NotSupported, "unknown method %.40q", method)
	}
	body, err := handler(s.Context(), s.replica, q.Data)
	if len(body) > wire.MaxResponse {
		return nil, errs.New(errs.TooLarge, "the response to %s has %d bytes", method, len(body))
	}
	p := &wire.Response{Body: body}
	kind := errs.KindOf(err)
	revealing := len(body) > 0 || kind == errs.NotFound || kind == errs.Stale
	if revealing && q.Flags&wire.FlagTracked != 0 { // see Ask
		if err != nil {
			p = wire.Failure(err)
			err = nil
		}
		progress := s.replica.Engine.Progress()
		p.At = progress.Time
		p.Version = progress.Visible
	}
	return p, err
}

func (s *Session) query(q *wire.Request) (*wire.Response, error) {
	if q.At == hlc.Latest { // a query reads several rows, which must be of one state
		q.At = max(s.replica.Engine.Progress().Time, s.replica.Index.Newest(q.Sub))
	}
	g := s.gateway
	buffer := buffers.New(wire.HeadRoom, q.Limit)
	body := buffer.Bytes()
	n, err := g.cfg.Query(RowsOf(s.replica, q.Sub, q.At, q.Flags), g.DataReader(s.Context(), s.replica), q.Key, body)
	if errs.KindOf(err) == errs.Corrupt {
		body, err = g.QueryPeers(s.Context(), s.replica, *q, err)
		return &wire.Response{Body: body}, err
	}
	return &wire.Response{Body: body[:n], Buffer: buffer}, err
}

// rows returns a page of the rows that q selects.
func (s *Session) rows(q *wire.Request) (*wire.Response, error) {
	p := &wire.Response{At: q.At, Cacheable: q.Flags&wire.FlagHistorical != 0}
	if q.At == hlc.Latest {
		p.At = s.replica.Engine.Progress().Time
	}
	size := 0
	EachRow(s.replica, RowsOf(s.replica, q.Sub, q.At, q.Flags), q, func(row group.Row) bool {
		return p.AddRow(row, q.Limit, &size)
	})
	s.translateRows(q, p.Rows)
	return p, nil
}

// checkLandmark returns nil if the group has the landmark of a wire.VerbOpen (RT11). Otherwise it
// returns the refusal. The kind is errs.Lost if the operator has accepted a loss since the time of
// the landmark, which explains why the landmark is missing. Without such an explanation, the kind
// is errs.RolledBack.
func (s *Session) checkLandmark(q *wire.Request) *wire.Response {
	if !s.replica.Engine.Lacks(q.Landmark) {
		return nil
	}
	if q.Landmark.Time < max(s.replica.Rewound(), s.gateway.cfg.GivenUp()) {
		return &wire.Response{Kind: errs.Lost}
	}
	return wire.Failure(errs.New(errs.RolledBack, "group %d lacks %v, which this mount has seen on all replicas",
		s.replica.ID, q.Landmark))
}
