package router

import (
	"bytes"
	"context"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// localOwner returns the conn of a subgroup. It also returns the local replica, if the conn's
// session is at that replica and the replica owns the subgroup.
func (r *Router) localOwner(sub ids.Subgroup) (*conn, *group.Replica) {
	c := r.table.Load().conns[sub]
	if local := c.local.Load(); local != nil && local.State(sub) == group.Owned {
		return c, local
	}
	return c, nil
}

// ReadLatest returns a linearizable snapshot of a subgroup (RT3). It fails like
// shards.Node.ReadLatest. Later operations of the foreground lane depend on the snapshot (RT2).
//
// The readers of a Router may wait for the network. A read fails if its Scope stops waiting, if the
// group is unavailable for Config.Timeout, or if the router stops. A failed read finds no rows, and
// records its error in the Scope, whose owner must then discard the outcome. Rows that a Guard
// withholds are absent without an error.
func (r *Router) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	if c, local := r.localOwner(sub); local != nil {
		p, err := local.Engine.ReadLatestAsync(sub)
		if err == nil && p.Ready() {
			if state, err := p.Wait(ctx); err == nil && local.State(sub) == group.Owned {
				// Check the session after noting the read. If the session has ended meanwhile,
				// endLocked may have missed the note, and the read would be no dependency.
				c.noteRead()
				if c.local.Load() == local {
					at := index.TimestampOf(state)
					return &reader{
						scope: ctx, router: r, sub: sub, at: at, flags: wire.FlagTracked, replica: local, rows: state,
					}, nil
				}
			}
		}
	}
	p, err := r.askIn(ctx, wire.Request{Verb: wire.VerbReadLatest, Sub: sub})
	if err != nil {
		return nil, err
	}
	return r.newReader(ctx, sub, p.At, wire.FlagTracked), nil
}

// maxFetches limits the concurrent fetches of ReadLatestWith, and likewise those of Fetch. Unlike a
// plain ReadLatest, a fetch takes one of the gateway.ClientSlots at its gateway while it waits for its group.
// During a view change, the lookups of make -j32 would take all slots, and hold up the other groups too.
const maxFetches = gateway.ClientSlots / 4

// ReadLatestWith is ReadLatest for a caller that goes on to read the row with a key. If that row is
// not cached, the row comes in the same round trip.
func (r *Router) ReadLatestWith(ctx index.Scope, sub ids.Subgroup, key []byte) (index.Reader, error) {
	crowded := r.rowFetches.Add(1) > maxFetches
	defer r.rowFetches.Add(-1)
	if _, local := r.Locate(sub); local || crowded || r.IsCached(sub, key) {
		return r.ReadLatest(ctx, sub)
	}
	p, err := r.askIn(ctx, wire.Request{Verb: wire.VerbFetch, Sub: sub, Spans: []wire.Span{{Sub: sub, Key: key}}})
	if err != nil {
		return nil, err
	}
	if p.At == 0 { // the gateway could not make a linearizable read, and ReadLatest knows what to do then
		return r.ReadLatest(ctx, sub)
	}
	return r.newReader(ctx, sub, p.At, wire.FlagTracked), nil
}

// IsCached reports whether Applied has a row of a remote subgroup, or knows that the row is absent,
// without a request. IsCached does not block.
func (r *Router) IsCached(sub ids.Subgroup, key []byte) bool {
	return r.cache.has(r.table.Load().conns[sub].cacheTag.Load(), wire.Span{Sub: sub, Key: key})
}

// askIn is like ask, but lets a Scope decide how long to wait.
func (r *Router) askIn(s index.Scope, q wire.Request) (p *wire.Response, err error) {
	err = s.Wait(func(ctx context.Context) error {
		p, err = r.ask(ctx, q, false)
		return err
	})
	return p, err
}

// AwaitLatest waits like ReadLatest, for a caller that reads no rows.
func (r *Router) AwaitLatest(ctx context.Context, sub ids.Subgroup) error {
	_, err := r.ReadLatest(index.NewScope(ctx), sub)
	return err
}

// PeekLatest is like AwaitLatest, for a caller that shows nothing of what it reads to applications.
// The state does not become a dependency: later operations do not wait until the state is durable,
// and a loss of the state does not fence the router. They do get later timestamps.
func (r *Router) PeekLatest(ctx index.Scope, sub ids.Subgroup) error {
	_, local := r.localOwner(sub)
	if local != nil && local.Engine.CanReadLatest(sub) && local.State(sub) == group.Owned {
		r.Observe(local.Engine.Progress().Time)
		return nil
	}
	_, err := r.askIn(ctx, wire.Request{Verb: wire.VerbReadLatest, Sub: sub, Peeks: true})
	return err
}

// AwaitAt waits like ReadAt, for a caller that reads no rows.
func (r *Router) AwaitAt(ctx context.Context, sub ids.Subgroup, t hlc.Timestamp) error {
	_, err := r.ReadAt(index.NewScope(ctx), sub, t)
	return err
}

// CanReadLatest reports whether Applied is linearizable at this moment for each of subs or, if none
// is given, for all subgroups. It is false for a remote subgroup.
func (r *Router) CanReadLatest(subs ...ids.Subgroup) bool {
	if len(subs) == 0 {
		c, local := r.localOwner(ids.Namespace)
		if local == nil || len(r.table.Load().owners) > 1 || !local.Engine.CanReadLatest() || !local.OwnsAll() {
			return false
		}
		c.noteRead()
	}
	for _, sub := range subs {
		c, local := r.localOwner(sub)
		if local == nil || !local.Engine.CanReadLatest(sub) || local.State(sub) != group.Owned {
			return false
		}
		c.noteRead()
	}
	return true
}

// Locate returns the group that owns a subgroup, and whether the router uses a local replica of
// that group. Locate does not block.
func (r *Router) Locate(sub ids.Subgroup) (g ids.Group, local bool) {
	c, replica := r.localOwner(sub)
	return c.group, replica != nil
}

// Colocated reports whether one local replica serves both sub and subgroup 0, or did so until the
// replica lost its quorum. The operations of both subgroups are then in one order, and the replica
// retains the same history for both. Colocated does not block.
func (r *Router) Colocated(sub ids.Subgroup) bool {
	t := r.table.Load()
	local := t.conns[sub].latest.Load()
	return local != nil && t.conns[sub] == t.conns[ids.Namespace] && local.State(sub) == group.Owned &&
		local.State(ids.Namespace) == group.Owned
}

// ReadLeaseRemaining is shards.Node.ReadLeaseRemaining for the local replica that owns a subgroup. It
// returns 0 for a remote subgroup.
func (r *Router) ReadLeaseRemaining(sub ids.Subgroup) time.Duration {
	if _, local := r.localOwner(sub); local != nil {
		return local.Engine.ReadLeaseRemaining()
	}
	return 0
}

// ReadAt returns the state of a subgroup at t once that state is final: no operation up to t can
// still arrive or be lost. ReadAt fails like shards.Node.ReadAt. The states of all subgroups at one
// timestamp are a consistent cut (RT2).
func (r *Router) ReadAt(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) (index.Reader, error) {
	if born := r.table.Load().Born; t < born || t <= 0 {
		return nil, errs.New(errs.BeforeBeginning, "history begins at %v", born)
	}
	// A final state needs no session, so history stays readable on a node that has lost its quorum.
	if local := r.table.Load().conns[sub].latest.Load(); local != nil && gateway.StartsReads(local, sub) {
		if p, err := local.Engine.ReadAtAsync(sub, t); err == nil && p.Ready() {
			if state, err := p.Wait(ctx); err == nil && local.State(sub) == group.Owned {
				r.Observe(t)
				return &reader{
					scope: ctx, router: r, sub: sub, at: t, flags: wire.FlagHistorical, replica: local, rows: state,
				}, nil
			}
		}
	}
	// A state stays final, so the gateway need not be asked again.
	q := wire.Request{Verb: wire.VerbReadAt, Sub: sub, At: t}
	if _, final := r.cache.get(r.table.Load().conns[sub].cacheTag.Load(), &q); final && r.Err() == nil {
		return &reader{scope: ctx, router: r, sub: sub, at: t, flags: wire.FlagHistorical}, nil
	}
	if err := ctx.Wait(func(ctx context.Context) error { return r.awaitFinal(ctx, sub, t) }); err != nil {
		return nil, err
	}
	return r.newReader(ctx, sub, t, wire.FlagHistorical), nil
}

// maxSkew is how far the clock of a replica may be behind that of the caller.
const maxSkew = hlc.Timestamp(500 * time.Millisecond)

// awaitFinal waits until the state of a subgroup at t is final. If the replica's clock is behind
// the caller's, the replica refuses the caller's present time with errs.Future. So awaitFinal tries
// again as long as t is at most maxSkew ahead of the replica's clock.
func (r *Router) awaitFinal(ctx context.Context, sub ids.Subgroup, t hlc.Timestamp) error {
	for {
		p, err := r.ask(ctx, wire.Request{Verb: wire.VerbReadAt, Sub: sub, At: t}, false)
		if errs.KindOf(err) != errs.Future || t-p.At > maxSkew {
			return err
		}
		if err := r.pause(ctx); err != nil {
			return err
		}
	}
}

// Applied returns the newest state of a subgroup that the router knows. It includes the results of
// finished calls and of earlier reads, but may lack other changes.
func (r *Router) Applied(ctx index.Scope, sub ids.Subgroup) index.Reader {
	return r.newReader(ctx, sub, hlc.Latest, wire.FlagTracked)
}

// At returns the rows of a subgroup at t, without the filter that the state machine's ReadAt
// applies to history. At does not wait for operations up to t, so the router must already have seen
// the subgroup at t or later.
func (r *Router) At(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) index.Reader {
	return r.newReader(ctx, sub, max(t, 0), 0)
}

// DeliverEagerly makes changes reach the observer with less delay, until done is called.
func (r *Router) DeliverEagerly() (done func()) {
	r.eager.Add(1)
	restore := func() {}
	if _, local := r.localOwner(ids.Namespace); local != nil {
		restore = local.Engine.DeliverEagerly()
	}
	return func() {
		r.eager.Add(-1)
		restore()
	}
}

// reader reads one subgroup at one timestamp. It uses the local replica for as long as the replica
// has the rows, and otherwise the cache and requests to the subgroup's owner.
type reader struct {
	scope   index.Scope
	router  *Router
	at      hlc.Timestamp
	sub     ids.Subgroup
	flags   wire.Flags
	strict  bool           // see index.Strict
	replica *group.Replica // may be nil
	rows    index.Reader   // of replica
}

func (r *Router) newReader(ctx index.Scope, sub ids.Subgroup, at hlc.Timestamp, f wire.Flags) *reader {
	v := &reader{scope: ctx, router: r, sub: sub, at: at, flags: f, replica: r.table.Load().conns[sub].latest.Load()}
	if v.replica != nil && gateway.StartsReads(v.replica, sub) {
		v.rows = gateway.RowsOf(v.replica, sub, at, f)
	} else {
		v.replica = nil
	}
	return v
}

// Timestamp implements the method that index.TimestampOf uses.
func (v *reader) Timestamp() hlc.Timestamp { return v.at }

// Bind implements the method that index.Bind uses.
func (v *reader) Bind(s index.Scope) index.Reader {
	bound := *v
	bound.scope = s
	return &bound
}

// Strict implements the method that index.Strict uses.
func (v *reader) Strict() index.Reader {
	if !v.router.cfg.Self.IsClient() {
		return v
	}
	strict := *v
	strict.strict = true
	return &strict
}

// Err implements index.Reader.
func (v *reader) Err() error { return v.scope.ReadErr() }

// acquire reports whether the local replica can be read. If so, the caller must call release.
func (v *reader) acquire() bool { return v.replica != nil && v.valid() && v.replica.Acquire() }

// release ends a read of the local replica, and reports whether the result is valid. A move may
// have begun to delete the subgroup's rows during the read, or the index may have failed.
func (v *reader) release() bool {
	v.replica.Release()
	return v.valid()
}

func (v *reader) valid() bool { return gateway.IsReadable(v.replica, v.sub) }

func (v *reader) request(verb wire.Verb, key, end []byte) wire.Request {
	return wire.Request{Verb: verb, Flags: v.flags, Sub: v.sub, At: v.at, Key: key, End: end}
}

// Get implements index.Reader.
func (v *reader) Get(key []byte) ([]byte, bool) {
	if v.acquire() {
		if value, ok := v.rows.Get(key); v.release() {
			return value, ok
		}
	}
	r := v.router
	q := v.request(wire.VerbGet, bytes.Clone(key), nil)
	if row, ok := r.cache.get(r.table.Load().conns[v.sub].cacheTag.Load(), &q); ok && v.flags != 0 {
		return row.value, row.exists
	}
	_, value, ok := v.first(q)
	return value, ok
}

// fetch asks a replica for rows. If that fails, the response has none.
func (v *reader) fetch(q wire.Request) *wire.Response {
	if v.Err() != nil { // the outcome of the work will be discarded
		return &wire.Response{}
	}
	switch p, err := v.router.askIn(v.scope, q); errs.KindOf(err) {
	case errs.OK:
		return p
	case errs.Stale, errs.AccessDenied: // the Guard's answers: for this client, there are no such rows
		if !v.strict {
			break
		}
		fallthrough
	default:
		v.scope.Fail(err)
	}
	return &wire.Response{}
}

// first returns the row in the response to q.
func (v *reader) first(q wire.Request) (key, value []byte, ok bool) {
	p := v.fetch(q)
	if len(p.Rows) == 0 {
		return nil, nil, false
	}
	return p.Rows[0].Key, p.Rows[0].Value, true
}

// Last implements index.Reader.
func (v *reader) Last(from, to []byte) (key, value []byte, ok bool) {
	if v.acquire() {
		key, value, ok = v.rows.Last(from, to)
		if v.release() {
			return key, value, ok
		}
	}
	return v.first(v.request(wire.VerbLast, from, to))
}

// Scan implements index.Reader.
func (v *reader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	v.scan(v.request(wire.VerbScan, from, to), func(row group.Row) bool { return fn(row.Key, row.Value) })
}

// History calls fn with every stored version of a key, newest first, until fn returns false.
func (r *Router) History(
	ctx index.Scope, sub ids.Subgroup, key []byte, fn func(since hlc.Timestamp, value []byte, deleted bool) bool,
) {
	v := r.newReader(ctx, sub, hlc.Latest, 0)
	v.scan(v.request(wire.VerbHistory, key, nil), func(row group.Row) bool { return fn(row.Since, row.Value, row.Deleted) })
}

// HistoryKeys calls fn for the keys in [from, to) that have older versions, until fn returns false.
func (r *Router) HistoryKeys(ctx index.Scope, sub ids.Subgroup, from, to []byte, fn func(key []byte) bool) {
	v := r.newReader(ctx, sub, hlc.Latest, 0)
	v.scan(v.request(wire.VerbHistoryKeys, from, to), func(row group.Row) bool { return fn(row.Key) })
}

// ChangedKeys calls fn for the keys in [from, to) that were set or deleted in (after, until], until
// fn returns false. The router must already have seen the subgroup at until or later.
func (r *Router) ChangedKeys(
	ctx index.Scope, sub ids.Subgroup, from, to []byte, after, until hlc.Timestamp, fn func(key []byte) bool,
) {
	v := r.newReader(ctx, sub, until, 0)
	q := v.request(wire.VerbChangedKeys, from, to)
	q.After = max(after, 0)
	v.scan(q, func(row group.Row) bool { return fn(row.Key) })
}

// The pages of a scan grow, since many callers stop early.
const firstLocalPageRows, firstPageRows = 8, 128

// scan calls fn for the rows that q selects, until fn returns false.
//
// Even from a local replica, scan copies a page of rows and releases the replica before it calls
// fn. Otherwise there could be a deadlock: fn may wait for a group, the group may wait for this
// replica to restart, and the replica cannot close while it is acquired.
func (v *reader) scan(q wire.Request, fn func(group.Row) bool) {
	for q.Limit = firstLocalPageRows; ; q.Limit = min(4*q.Limit, wire.MaxPageRows) {
		p := v.page(&q)
		for _, row := range p.Rows {
			if !fn(row) {
				return
			}
		}
		if !p.More {
			return
		}
		q.ContinueAfter(p.Rows[len(p.Rows)-1])
	}
}

// page returns the first rows that q selects.
func (v *reader) page(q *wire.Request) *wire.Response {
	if v.acquire() {
		p := &wire.Response{}
		size := 0
		gateway.EachRow(v.replica, v.rows, q, func(row group.Row) bool { return p.AddRow(row, q.Limit, &size) })
		if v.release() {
			return p
		}
	}
	if r := v.router; q.Verb == wire.VerbScan {
		if rows, ok := r.cache.scan(r.table.Load().conns[v.sub].cacheTag.Load(), q); ok {
			return &wire.Response{Rows: rows}
		}
	}
	q.Limit = max(q.Limit, firstPageRows)
	return v.fetch(*q)
}

// Query runs Config.Query on a replica, with the subgroup and the timestamp of state, and returns
// how many bytes of p were filled. state must come from this router, and p is limited to
// shards.MaxData bytes.
//
// Queries are the way to read file data. A row refers to its data by a position in the log, and
// positions differ between replicas. So one replica must read both the row and the data. Concurrent
// large queries for a remote group are spread over its replicas (RT15).
func (r *Router) Query(ctx context.Context, state index.Reader, request, p []byte) (int, error) {
	return state.(*reader).runQuery(ctx, request, p, (*helper).query)
}

// QueryImmutable is Query for a request that has the same result in all states of a subgroup in which the
// request succeeds. It reads the newest state that a replica has, so a helper needs no barriers to serve it.
func (r *Router) QueryImmutable(ctx index.Scope, sub ids.Subgroup, request, p []byte) (int, error) {
	return r.newReader(ctx, sub, hlc.Latest, 0).runQuery(ctx, request, p, (*helper).queryImmutable)
}

func (v *reader) runQuery(ctx context.Context, request, p []byte, atHelper helperQuery) (int, error) {
	r := v.router
	if v.acquire() {
		n, err := r.cfg.Query(v.rows, r.gateway.DataReader(ctx, v.replica), request, p)
		if errs.KindOf(err) == errs.Corrupt {
			var body []byte
			body, err = r.gateway.QueryPeers(ctx, v.replica, v.query(request, len(p)), err)
			n = copy(p, body)
		}
		// A replica that has stopped or left its view may fail where another succeeds.
		if v.release() && (err == nil || ctx.Err() != nil || v.replica.Engine.Serving()) {
			return n, err
		}
	}
	if len(p) > shards.MaxData {
		return 0, errs.New(errs.TooLarge, "query for %d bytes", len(p))
	}
	response, err := v.askAnyReplica(ctx, v.query(request, len(p)), atHelper)
	if err != nil {
		return 0, err
	}
	defer response.Buffer.Release()
	return copy(p, response.Body), nil
}

func (v *reader) query(body []byte, limit int) wire.Request {
	q := v.request(wire.VerbQuery, bytes.Clone(body), nil)
	q.Limit = limit
	return q
}

// TimeOf returns the timestamp of a version of the group that owns subgroup 0, and fails like
// shards.Node.TimeOf.
func (r *Router) TimeOf(ctx index.Scope, v ids.Version) (hlc.Timestamp, error) {
	p, err := r.askIn(ctx, wire.Request{Verb: wire.VerbTimeOf, Version: v})
	if err != nil {
		return 0, err
	}
	return p.At, nil
}

// Call runs the Handler for method on a serving replica of a group, and returns its result. It
// fails with errs.NotSupported if there is no such handler, and with errs.Moved if the group was
// deleted.
func (r *Router) Call(ctx context.Context, g ids.Group, method string, req []byte) ([]byte, error) {
	if len(req) > shards.MaxData {
		return nil, errs.New(errs.TooLarge, "request of %d bytes for %s", len(req), method)
	}
	p, err := r.Direct(g).Ask(ctx, wire.Request{Verb: wire.VerbCall, Key: []byte(method), Data: req})
	if err != nil {
		return nil, err
	}
	return p.Body, nil
}

// Routes returns the current routes, which the caller must not modify.
func (r *Router) Routes() Routes { return r.table.Load().Routes }

// Owners returns the groups that own a subgroup, each with its subgroups in ascending order. The
// first is the owner of subgroup 0.
func (r *Router) Owners() (groups []ids.Group, subs map[ids.Group][]ids.Subgroup) {
	subs = map[ids.Group][]ids.Subgroup{}
	for sub, c := range r.table.Load().conns {
		if subs[c.group] == nil {
			groups = append(groups, c.group)
		}
		subs[c.group] = append(subs[c.group], ids.Subgroup(sub))
	}
	return groups, subs
}

// Throttled is group.Replica.Throttled for the owner of a subgroup. For a remote subgroup, engaged
// is taken from the gateway's latest response, and released is nil.
func (r *Router) Throttled(sub ids.Subgroup) (engaged bool, released <-chan struct{}) {
	c := r.table.Load().conns[sub]
	if local := c.local.Load(); local != nil {
		return local.Throttled()
	}
	return c.slowed.Load(), nil
}

// ReadDurable is like ReadLatest, for a state that no crash can take back.
func (r *Router) ReadDurable(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	state, err := r.ReadLatest(ctx, sub)
	if err != nil {
		return nil, err
	}
	if at := index.TimestampOf(state); at > 0 {
		_, err = r.ReadAt(ctx, sub, at)
	}
	return state, err
}
