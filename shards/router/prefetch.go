package router

import (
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
}

const (
	// maxSpans limits the spans of one request.
	maxSpans = 2048
	// fetchTime limits the work for one request, since a Guard may take long for each span.
	fetchTime = 250 * time.Millisecond
	// MaxFamilyRows is the number of rows in the largest family that Prefetch fetches.
	MaxFamilyRows = maxPageRows
)

// fetched is the answer for one Span.
type fetched struct {
	at   hlc.Timestamp // the rows are current from then on; 0 if they must not be cached
	rows []group.Row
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
		if one.at == 0 || size >= pageBytes/2 || s.router.cfg.Monotonic() > deadline || !s.mayRead(ctx, &one) {
			break
		}
		page, err := s.read(&one)
		if err != nil || page.kind != errs.OK || page.more {
			break
		}
		for _, row := range page.rows {
			size += rowSize(row)
		}
		p.fetched = append(p.fetched, fetched{one.at, page.rows})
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
	}
	return b
}

func (d *decoder) spans(maxSub int) []Span {
	return codec.List(d.Count(maxSpans), func() Span {
		s := Span{ids.Subgroup(d.upTo(uint64(maxSub))), d.Bytes(record.MaxOp)}
		d.Require(len(s.Key) > 0)
		return s
	})
}
