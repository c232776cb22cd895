package gateway

import (
	"bytes"
	"context"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// fetchTime limits the work for one request, since a Guard may take long for each span.
const fetchTime = 250 * time.Millisecond

// fetch serves wire.VerbFetch. It answers the spans in order, until one fails or the response is full.
func (s *Session) fetch(q *wire.Request) {
	ctx := s.Context()
	p := &wire.Response{}
	size := 0
	current := map[ids.Subgroup]hlc.Timestamp{}
	deadline := s.gateway.cfg.Monotonic() + fetchTime
	for _, span := range q.Spans {
		if current[span.Sub] == 0 {
			current[span.Sub] = s.awaitLatest(ctx, span.Sub, p)
		}
		one := span.Request(current[span.Sub])
		if one.At == 0 || !fitsAfter(span, size) || s.gateway.cfg.Monotonic() > deadline || !s.mayRead(ctx, &one) {
			break
		}
		page, err := s.read(&one)
		if err != nil || page.Kind != errs.OK || page.More {
			break
		}
		for _, row := range page.Rows {
			size += wire.RowSize(row)
		}
		f := wire.Fetched{At: one.At, Rows: page.Rows}
		if span.Query != nil {
			f.Data = s.querySpan(ctx, span, one.At)
			size += len(f.Data)
		}
		p.Fetched = append(p.Fetched, f)
	}
	// The rows become a dependency of the peer's foreground lane (RT2), although perhaps no
	// application will read them. If this group went down before they are durable, the lane would
	// stall for a mere guess. So make the rows durable before answering. The owner of subgroup 0
	// skips the sync, because the peer cannot work without that group anyway.
	if p.Version > s.replica.Engine.Progress().Durable && s.replica.State(ids.Namespace) != group.Owned {
		s.synced(q, func() { s.respond(q, p) })
		return
	}
	s.respond(q, p)
}

// fitsAfter reports whether a response that has size bytes takes the answer for a span.
func fitsAfter(s wire.Span, size int) bool {
	if s.Query != nil {
		return size+s.Limit <= wire.MaxFetchBytes
	}
	return size < wire.PageBytes/2
}

// querySpan runs the query of a span, and returns nil if the Guard refuses it or if it fails. The
// peer gets the error when it sends that query by itself.
func (s *Session) querySpan(ctx context.Context, span wire.Span, at hlc.Timestamp) []byte {
	q := wire.Request{
		Verb: wire.VerbQuery, Flags: wire.FlagTracked, Sub: span.Sub, Key: span.Query, Limit: span.Limit, At: at,
	}
	if !s.mayRead(ctx, &q) {
		return nil
	}
	p, err := s.read(&q)
	if err != nil || p.Kind != errs.OK {
		return nil
	}
	defer p.Buffer.Release()
	return bytes.Clone(p.Body)
}

// awaitLatest returns the timestamp for a linearizable read, or 0. It adds what the read depends on to p.
func (s *Session) awaitLatest(ctx context.Context, sub ids.Subgroup, p *wire.Response) hlc.Timestamp {
	read, err := s.replica.Engine.ReadLatestAsync(sub)
	if err != nil {
		return 0
	}
	s.gateway.cfg.Scheduler.Expect(ctx, read.Ready)
	state, err := read.Wait(ctx)
	if err != nil || s.replica.State(sub) != group.Owned {
		return 0
	}
	at := index.TimestampOf(state)
	p.At = max(p.At, at)
	p.Version = max(p.Version, s.versionRead(sub))
	return at
}

// mayRead reports whether the peer may see all rows that q selects.
func (s *Session) mayRead(ctx context.Context, q *wire.Request) bool {
	if s.guard() == nil {
		return true
	}
	permit, err := s.guard().Check(ctx, public(q))
	return err == nil && permit.Filter == nil
}
