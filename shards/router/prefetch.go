package router

import (
	"bytes"
	"context"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/wire"
)

// An Answer is the result of a wire.Span with a Query. Both fields are from one state.
type Answer struct {
	Row  []byte // the value of wire.Span.Key
	Data []byte // the bytes that the query has filled
}

// Prefetch brings rows of remote subgroups into the cache, in one round trip for all groups. For
// each subgroup that it reads, Prefetch also has the effect of ReadLatest. It does not ask for a
// span that is cached already, if HasReadSince holds for the span's subgroup and since.
//
// Prefetch is only an optimization. It skips the groups that are unavailable, and the rows that
// change meanwhile, are withheld by a Guard or do not fit into the response. It fails only if ctx
// ends or the router stops.
func (r *Router) Prefetch(ctx context.Context, spans []wire.Span, since Mark) error {
	t := r.table.Load()
	missing := map[*conn][]wire.Span{}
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
		for spans := range slices.Chunk(missing[c], wire.MaxSpans) {
			replies = append(replies, c.requestLocked(wire.Request{Verb: wire.VerbFetch, Spans: spans}, false))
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
func (r *Router) Fetch(ctx context.Context, spans []wire.Span) []Answer {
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
	p, err := r.Direct(c.group).Ask(ctx, wire.Request{Verb: wire.VerbFetch, Spans: spans[:min(len(spans), wire.MaxSpans)]})
	if err != nil {
		return answers
	}
	for i, f := range p.Fetched[:min(len(p.Fetched), len(spans))] {
		if len(f.Rows) > 0 && len(f.Data) > 0 { // a slice would keep the whole message in memory
			answers[i] = Answer{bytes.Clone(f.Rows[0].Value), bytes.Clone(f.Data)}
		}
	}
	return answers
}

// Cached returns the value that Applied shows for a key of a remote subgroup. ok is false if the
// row is absent, or if reading it would take a request. Cached does not block.
func (r *Router) Cached(sub ids.Subgroup, key []byte) (value []byte, ok bool) {
	q := wire.Span{Sub: sub, Key: key}.Request(hlc.Latest)
	row, ok := r.cache.get(r.table.Load().conns[sub].cacheTag.Load(), &q)
	return row.value, ok && row.exists
}

// onFetchedLocked handles the response to wire.VerbFetch.
func (c *conn) onFetchedLocked(q *wire.Request, p *wire.Response) {
	r := c.router
	r.Observe(p.At)
	r.Foreground().dependLocked(c, p.Version)
	for i, f := range p.Fetched[:min(len(p.Fetched), len(q.Spans))] {
		r.fresh[q.Spans[i].Sub].noteReadLocked(q.ID)
		if f.At != 0 && c.session == nil {
			r.cache.putSpan(c.cacheTag.Load(), q.Spans[i], f)
		}
	}
}
