package router

import (
	"bytes"
	"context"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/versionlog/record"
)

// A Span selects one row or, if Key is a result of index.Family, all rows of that family.
type Span struct {
	Sub ids.Subgroup
	Key []byte

	// Query and Limit are for Fetch. Query is a request for Config.Query, which may fill up to
	// Limit bytes. Key must then select one row.
	Query []byte
	Limit int
}

// An Answer is the result of a Span with a Query. Both fields are from one state.
type Answer struct {
	Row  []byte // the value of Span.Key
	Data []byte // the bytes that the query has filled
}

const (
	// maxSpans limits the spans of one request.
	maxSpans = 2048
	// fetchTime limits the work for one request, since a Guard may take long for each span.
	fetchTime = 250 * time.Millisecond
	// MaxFamilyRows is the number of rows in the largest family that Prefetch fetches.
	MaxFamilyRows = maxPageRows
	// MaxFetchBytes limits the rows and the data in the answers to one Fetch.
	MaxFetchBytes = 1 << 20
)

// fetched is the answer for one Span.
type fetched struct {
	at   hlc.Timestamp // the rows are current from then on; 0 if they must not be cached
	rows []group.Row
	data []byte // of Span.Query; empty if the query has failed
}

// Prefetch brings rows of remote subgroups into the cache, in one round trip for all groups. For
// each subgroup that it reads, Prefetch also has the effect of ReadLatest. It does not ask for a
// span that is cached already, if HasReadSince holds for the span's subgroup and since.
//
// Prefetch is only an optimization. It skips the groups that are unavailable, and the rows that
// change meanwhile, are withheld by a Guard or do not fit into the response. It fails only if ctx
// ends or the router stops.
func (r *Router) Prefetch(ctx context.Context, spans []Span, since Mark) error {
	t := r.table.Load()
	missing := map[*conn][]Span{}
	for _, s := range spans {
		c := t.conns[s.Sub]
		if c.local.Load() == nil && !(r.HasReadSince(s.Sub, since) && r.cache.has(c.cacheTag.Load(), s)) {
			missing[c] = append(missing[c], s)
		}
	}
	var replies []*reply
	r.mu.Lock()
	for _, c := range t.owners {
		if c.wanted && c.cacheTag.Load() == 0 {
			continue
		}
		for spans := range slices.Chunk(missing[c], maxSpans) {
			replies = append(replies, c.requestLocked(request{verb: verbFetch, spans: spans}, false))
		}
	}
	r.unlock()
	var failed error
	for _, reply := range replies { // go on after an error, because wait also cancels the request
		if p, err := reply.wait(ctx); p == nil {
			failed = err
		}
	}
	return failed
}

// Fetch is like Prefetch for spans with a Query, and returns an Answer for each span. It makes one
// request, to the remote group that owns the subgroup of the first span. An Answer is zero where
// Prefetch would skip the row, if the row is absent, or if the query fails.
func (r *Router) Fetch(ctx context.Context, spans []Span) []Answer {
	answers := make([]Answer, len(spans))
	c := r.table.Load().conns[spans[0].Sub]
	if c.cacheTag.Load() == 0 || c.local.Load() != nil {
		return answers
	}
	r.cfg.Scheduler.Expect(ctx, func() bool { return len(r.fetchSlots) < cap(r.fetchSlots) })
	select {
	case r.fetchSlots <- struct{}{}:
		defer func() { <-r.fetchSlots }()
	case <-ctx.Done():
		return answers
	}
	p, err := r.roundTrip(ctx, c.group, request{verb: verbFetch, spans: spans[:min(len(spans), maxSpans)]})
	if err != nil {
		return answers
	}
	for i, f := range p.fetched[:min(len(p.fetched), len(spans))] {
		if len(f.rows) > 0 && len(f.data) > 0 { // a slice would keep the whole message in memory
			answers[i] = Answer{bytes.Clone(f.rows[0].Value), bytes.Clone(f.data)}
		}
	}
	return answers
}

// Cached returns the value that Applied shows for a key of a remote subgroup. ok is false if the
// row is absent, or if reading it would take a request. Cached does not block.
func (r *Router) Cached(sub ids.Subgroup, key []byte) (value []byte, ok bool) {
	q := Span{Sub: sub, Key: key}.request(hlc.Latest)
	row, ok := r.cache.get(r.table.Load().conns[sub].cacheTag.Load(), &q)
	return row.value, ok && row.exists
}

// onFetchedLocked handles the response to verbFetch.
func (c *conn) onFetchedLocked(q *request, p *response) {
	r := c.router
	r.observe(p.at)
	r.Foreground().dependLocked(c, p.version)
	for i, f := range p.fetched[:min(len(p.fetched), len(q.spans))] {
		r.noteReadLocked(q.spans[i].Sub, q.id)
		if f.at != 0 && c.session == nil {
			r.cache.putSpan(c.cacheTag.Load(), q.spans[i], f)
		}
	}
}

// fetch serves verbFetch. It answers the spans in order, until one fails or the response is full.
func (s *session) fetch(q *request) {
	ctx := s.context()
	p := &response{}
	size := 0
	current := map[ids.Subgroup]hlc.Timestamp{}
	deadline := s.router.cfg.Monotonic() + fetchTime
	for _, span := range q.spans {
		if current[span.Sub] == 0 {
			current[span.Sub] = s.awaitLatest(ctx, span.Sub, p)
		}
		one := span.request(current[span.Sub])
		if one.at == 0 || !span.fitsAfter(size) || s.router.cfg.Monotonic() > deadline || !s.mayRead(ctx, &one) {
			break
		}
		page, err := s.read(&one)
		if err != nil || page.kind != errs.OK || page.more {
			break
		}
		for _, row := range page.rows {
			size += rowSize(row)
		}
		f := fetched{at: one.at, rows: page.rows}
		if span.Query != nil {
			f.data = s.querySpan(ctx, span, one.at)
			size += len(f.data)
		}
		p.fetched = append(p.fetched, f)
	}
	// The rows become a dependency of the peer's foreground lane (RT2), although perhaps no
	// application will read them. If this group went down before they are durable, the lane would
	// stall for a mere guess. So make the rows durable before answering. The owner of subgroup 0
	// skips the sync, because the peer cannot work without that group anyway.
	if p.version > s.replica.Engine.Progress().Durable && s.replica.State(ids.Namespace) != group.Owned {
		s.synced(q, func() { s.respond(q, p) })
		return
	}
	s.respond(q, p)
}

// fitsAfter reports whether a response that has size bytes takes the answer for a span.
func (s Span) fitsAfter(size int) bool {
	if s.Query != nil {
		return size+s.Limit <= MaxFetchBytes
	}
	return size < pageBytes/2
}

// querySpan runs the query of a span, and returns nil if the Guard refuses it or if it fails. The
// peer gets the error when it sends that query by itself.
func (s *session) querySpan(ctx context.Context, span Span, at hlc.Timestamp) []byte {
	q := request{verb: verbQuery, flags: flagTracked, sub: span.Sub, key: span.Query, limit: span.Limit, at: at}
	if !s.mayRead(ctx, &q) {
		return nil
	}
	p, err := s.read(&q)
	if err != nil || p.kind != errs.OK {
		return nil
	}
	defer p.buffer.Release()
	return bytes.Clone(p.body)
}

// request returns the request that reads a span at a timestamp.
func (s Span) request(at hlc.Timestamp) request {
	q := request{verb: verbGet, flags: flagTracked, sub: s.Sub, key: s.Key, at: at}
	if s.isFamily() {
		q.verb = verbScan
		q.end = index.FamilyEnd(s.Key)
		q.limit = MaxFamilyRows
	}
	return q
}

func (s Span) isFamily() bool { return len(index.Family(s.Key)) == len(s.Key) }

// awaitLatest returns the timestamp for a linearizable read, or 0. It adds what the read depends on to p.
func (s *session) awaitLatest(ctx context.Context, sub ids.Subgroup, p *response) hlc.Timestamp {
	read, err := s.replica.Engine.ReadLatestAsync(sub)
	if err != nil {
		return 0
	}
	s.router.cfg.Scheduler.Expect(ctx, read.Ready)
	state, err := read.Wait(ctx)
	if err != nil || s.replica.State(sub) != group.Owned {
		return 0
	}
	at := index.TimestampOf(state)
	p.at = max(p.at, at)
	p.version = max(p.version, s.versionRead(sub))
	return at
}

// mayRead reports whether the peer may see all rows that q selects.
func (s *session) mayRead(ctx context.Context, q *request) bool {
	if s.guard() == nil {
		return true
	}
	permit, err := s.guard().Check(ctx, q.public())
	return err == nil && permit.Filter == nil
}

func appendSpans(b []byte, spans []Span) []byte {
	b = codec.AppendUvarints(b, uint64(len(spans)))
	for _, s := range spans {
		b = codec.AppendBytes(codec.AppendUvarints(b, uint64(s.Sub)), s.Key)
		b = codec.AppendUvarints(codec.AppendBytes(b, s.Query), uint64(s.Limit))
	}
	return b
}

func (d *decoder) spans(maxSub int) []Span {
	return codec.List(d.Count(maxSpans), func() Span {
		s := Span{
			Sub: ids.Subgroup(d.upTo(uint64(maxSub))), Key: d.Bytes(record.MaxOp),
			Query: d.optional(record.MaxOp), Limit: int(d.upTo(MaxFetchBytes)),
		}
		d.Require(len(s.Key) > 0 && (s.Query == nil || !s.isFamily()))
		return s
	})
}
