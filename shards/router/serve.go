package router

import (
	"bytes"
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
)

// pageBytes is the size from which a response takes no more rows.
const pageBytes = 512 << 10

// finishBarrier answers a read for which the engine is ready, unless err is set.
func (s *session) finishBarrier(q *request, p *shards.Pending, err error) {
	var state index.Reader
	if err == nil {
		state, err = p.Wait(context.Background())
	}
	switch {
	case s.replica.State(q.sub) != group.Owned: // the new owner may have later changes (RT3)
		s.respond(q, &response{kind: errs.Moved})
	case errs.KindOf(err) == errs.Future:
		s.respond(q, &response{kind: errs.Future, text: err.Error(), at: s.replica.Engine.Physical()})
	case err != nil:
		s.fail(q, err)
	default:
		s.respond(q, &response{at: index.TimestampOf(state), version: s.versionRead(q.sub)})
	}
}

// versionRead returns the version on which a reader of a subgroup's current state depends.
//
// For a data shard whose changes are all durable, it returns 0. Otherwise the read of an old file
// would depend on recent writes to the group's other shards, and an outage of the group would stall
// the reader's lane for no reason.
func (s *session) versionRead(sub ids.Subgroup) ids.Version {
	progress := s.replica.Engine.Progress()
	if sub != ids.Namespace && s.replica.Changed(sub) <= progress.DurableTime {
		return 0 // no crash can undo what the reader sees, so it does not depend on the group
	}
	return progress.Visible
}

// serve answers a request that reads the index or the log.
func (s *session) serve(q *request) {
	if q.verb == verbFetch {
		s.fetch(q)
		return
	}
	p, err := s.read(q)
	if err == nil && q.filter != nil {
		p, err = s.filterPages(*q, p)
	}
	if t := s.translator(q); t != nil && q.verb == verbQuery && errs.KindOf(err) == errs.CrossDevice {
		p, err = s.relay(q, t)
	}
	if err != nil {
		s.fail(q, err)
	} else {
		s.respond(q, p)
	}
}

func (s *session) read(q *request) (*response, error) {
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

func (s *session) execute(q *request) (*response, error) {
	switch q.verb {
	case verbOpen, verbSync:
		if refusal := s.checkLandmark(q); refusal != nil {
			return refusal, nil
		}
		return s.checkVersion(q)
	case verbCall:
		return s.call(q)
	}
	if !startsReads(s.replica, q.sub) {
		return &response{kind: errs.Moved}, nil
	}
	var p *response
	var err error
	switch q.verb {
	case verbTimeOf:
		p = &response{}
		p.at, err = s.replica.Engine.TimeOf(q.version)
	case verbQuery:
		p, err = s.query(q)
	default:
		p, err = s.rows(q)
	}
	// A move may have begun to delete the rows during the read.
	if !s.replica.State(q.sub).Readable() {
		return &response{kind: errs.Moved}, nil
	}
	return p, err
}

// startsReads reports whether a replica may begin to serve a reader. A reader that has begun may finish on
// a sealed copy, but none may begin there. Suppose that a subgroup moves from group A to B, where a mount
// writes to it, and then back to A. If the mount's routes name A again before A has replaced its old
// copy, a reader of that copy would miss the mount's own write.
func startsReads(replica *group.Replica, sub ids.Subgroup) bool {
	return replica.State(sub) == group.Owned
}

// checkVersion fails the request with errs.Fenced if the group has lost q.version. A version whose
// record has been compacted away (errs.Stale) does not count as lost.
func (s *session) checkVersion(q *request) (*response, error) {
	// The versions of a view have no gaps. So the log, whose search takes milliseconds, is needed only
	// for a version from another view. Each grant of a lease waits for this check.
	last := s.replica.Engine.Progress().Version
	if q.version == 0 || q.version.View() == last.View() && q.version <= last {
		return &response{}, nil
	}
	switch _, err := s.replica.Engine.TimeOf(q.version); errs.KindOf(err) {
	case errs.OK, errs.Stale:
		return &response{}, nil
	case errs.NotFound:
		return failure(errs.New(errs.Fenced,
			"group %d lost version %v in a crash, which this mount had written or read", s.replica.ID, q.version)), nil
	default:
		return nil, errs.Wrap(errs.Unavailable, err, "find version %v", q.version)
	}
}

func (s *session) call(q *request) (*response, error) {
	method := string(q.key)
	handler := s.router.gateway.handler(method)
	if handler == nil {
		return nil, errs.New(errs.NotSupported, "unknown method %.40q", method)
	}
	body, err := handler(s.context(), s.replica, q.data)
	if len(body) > MaxResponse {
		return nil, errs.New(errs.TooLarge, "the response to %s has %d bytes", method, len(body))
	}
	p := &response{body: body}
	kind := errs.KindOf(err)
	revealing := len(body) > 0 || kind == errs.NotFound || kind == errs.Stale
	if revealing && q.flags&flagTracked != 0 { // see Ask
		if err != nil {
			p = failure(err)
			err = nil
		}
		progress := s.replica.Engine.Progress()
		p.at = progress.Time
		p.version = progress.Visible
	}
	return p, err
}

func (s *session) query(q *request) (*response, error) {
	if q.at == hlc.Latest { // a query reads several rows, which must be of one state
		q.at = max(s.replica.Engine.Progress().Time, s.replica.Index.Newest(q.sub))
	}
	r := s.router
	buffer := buffers.New(headRoom, q.limit)
	body := buffer.Bytes()
	n, err := r.cfg.Query(rowsOf(s.replica, q.sub, q.at, q.flags), r.dataReader(s.context(), s.replica), q.key, body)
	if errs.KindOf(err) == errs.Corrupt {
		body, err = r.queryPeers(s.context(), s.replica, *q, err)
		return &response{body: body}, err
	}
	return &response{body: body[:n], buffer: buffer}, err
}

// rows returns a page of the rows that q selects.
func (s *session) rows(q *request) (*response, error) {
	p := &response{at: q.at, cacheable: q.flags&flagHistorical != 0}
	if q.at == hlc.Latest {
		p.at = s.replica.Engine.Progress().Time
	}
	size := 0
	eachRow(s.replica, rowsOf(s.replica, q.sub, q.at, q.flags), q, func(row group.Row) bool {
		return p.addRow(row, q.limit, &size)
	})
	s.translateRows(q, p.rows)
	return p, nil
}

// addRow copies a row into the page p, and adds the row's bytes to *size. If the page is full,
// addRow sets p.more instead, and returns false.
func (p *response) addRow(row group.Row, limit int, size *int) bool {
	p.more = len(p.rows) >= max(limit, 1) || *size >= pageBytes
	if !p.more {
		row.Key = bytes.Clone(row.Key)
		row.Value = bytes.Clone(row.Value)
		p.rows = append(p.rows, row)
		*size += rowSize(row)
	}
	return !p.more
}

// rowSize returns about how many bytes a row takes in a response.
func rowSize(row group.Row) int { return 16 + len(row.Key) + len(row.Value) }
