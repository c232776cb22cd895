package gateway

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// A Guard authorizes the requests of one client connection. It must be safe for concurrent use. The
// operations that administer a group, such as the steps of a move, are refused to every client
// without a call of the Guard.
type Guard interface {
	// Incarnation returns the only incarnation under which the client may submit operations.
	Incarnation() uint32
	// Mount returns the only value that the client may have given to Router.SetMount.
	Mount() uint32
	// Check authorizes a request, and may block until ctx ends. If Check refuses an operation, the
	// kind of the error becomes the operation's result. A read that Check refuses with
	// errs.AccessDenied or errs.Stale finds no rows. After errs.Unavailable, the client repeats the
	// request in another session.
	Check(ctx context.Context, q Request) (Permit, error)
	// Redact returns the operation that the client hears of in place of c.Op. With nil, the client
	// learns only that the subgroup has changed. Redact must not block.
	Redact(c Change) []byte
	// Readable returns those of the new rows of c that the client gets along with the change. The
	// client has once read each key, but may have lost the right to read the key since. Readable may
	// leave out any row, may modify its argument, and must not block.
	Readable(c Change, rows []group.Row) []group.Row
}

// An Access is the kind of a Request.
type Access byte

// The kinds of request, with the fields that they use.
const (
	AccessBarrier     Access = iota // opens a session, syncs or finds a timestamp; shows no rows
	AccessSubmit                    // Op with Size bytes of data
	AccessGet                       // Key at At
	AccessScan                      // some of the rows in [Key, End) at At
	AccessHistory                   // the versions of Key
	AccessHistoryKeys               // the keys in [Key, End) that have older versions
	AccessQuery                     // Config.Query at At, with Key as the request
	AccessCall                      // Router.Call of the method Key, with Op as the request
)

// A Request describes a request of a client. Sub exists; all else comes unchecked from the network.
// The slices must not be modified.
type Request struct {
	Access   Access
	Sub      ids.Subgroup
	Clock    hlc.Timestamp // the group stamps its next operations later than this
	At       hlc.Timestamp // hlc.Latest for the newest state
	Key, End []byte        // a nil End means no bound
	Op       []byte
	Size     int
}

// A Permit qualifies an authorized request.
type Permit struct {
	// Op, unless it is nil, is submitted in place of the client's operation.
	Op []byte
	// Filter, unless it is nil, selects the rows of AccessHistory or AccessHistoryKeys that the client
	// sees. It may block, and fails like Guard.Check.
	Filter func(group.Row) (bool, error)
}

// A Change is an operation of another origin that changed a key which the client has read. It is
// valid only during the call of the Guard.
type Change struct {
	Sub     ids.Subgroup
	Op      []byte
	Rows    index.Reader          // the newest state of Sub; it does not block
	Tracked func(key []byte) bool // reports whether the client has read a key of Sub
}

var accessOf = [wire.NumVerbs]Access{
	wire.VerbSubmit: AccessSubmit, wire.VerbGet: AccessGet, wire.VerbScan: AccessScan, wire.VerbLast: AccessScan,
	wire.VerbHistory: AccessHistory, wire.VerbHistoryKeys: AccessHistoryKeys, wire.VerbQuery: AccessQuery,
	wire.VerbChangedKeys: AccessScan, wire.VerbCall: AccessCall,
}

// public returns what a Guard sees of a request.
func public(q *wire.Request) Request {
	op := q.Envelope.Op
	if q.Verb == wire.VerbCall {
		op = q.Data
	}
	return Request{
		Access: accessOf[q.Verb], Sub: q.Sub, Clock: q.Clock, At: q.At, Key: q.Key, End: q.End,
		Op: op, Size: len(q.Data),
	}
}

// ClientSlots limits how many requests of one client connection are being checked or read at a
// time. All sessions of the connection share the slots. Otherwise a client could start any amount
// of work by replacing its session again and again (RT7).
const ClientSlots = 32

// enqueue queues a client's request for the Guard, which may have to wait for another group.
func (s *Session) enqueue(q *wire.Request) {
	s.mu.Lock()
	idle := !s.checking && !s.closed
	if !s.closed {
		s.unchecked = append(s.unchecked, q)
		s.checking = true
	}
	s.mu.Unlock()
	if idle {
		s.gateway.cfg.Scheduler.Go(s.checkAll)
	}
}

// checkAll checks and handles the queued requests in order.
func (s *Session) checkAll() {
	ctx := s.Context()
	slots := s.peer.slots
	for q := s.nextUnchecked(); q != nil; q = s.nextUnchecked() {
		s.gateway.cfg.Scheduler.Expect(ctx, func() bool { return len(slots) < cap(slots) })
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		serve := func() {
			s.Handle(q)
			<-slots
		}
		switch {
		case !s.check(ctx, q):
			<-slots
		case q.Verb > wire.VerbGet: // these reads and calls may take long, and need no order
			s.gateway.cfg.Scheduler.Go(serve)
		default:
			serve()
		}
	}
}

// nextUnchecked removes the first queued request. If there is none, the caller must stop checking.
func (s *Session) nextUnchecked() *wire.Request {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.checking = len(s.unchecked) > 0
	if !s.checking {
		return nil
	}
	q := s.unchecked[0]
	s.unchecked[0] = nil
	s.unchecked = s.unchecked[1:]
	return q
}

var errNodesOnly = errs.New(errs.AccessDenied, "only nodes may administer a group")

// check asks the Guard, and reports whether the session should handle q. If not, q needs no further
// response. A refused operation is still handled, because its refusal must go through the group;
// see seal.
func (s *Session) check(ctx context.Context, q *wire.Request) bool {
	if q.Verb == wire.VerbControl {
		s.respond(q, wire.Failure(errNodesOnly))
		return false
	}
	permit, err := s.peer.guard.Check(ctx, public(q))
	switch {
	case ctx.Err() != nil:
		return false
	case errs.KindOf(err) == errs.Unavailable:
		s.end()
		return false
	case err != nil && q.Verb != wire.VerbSubmit:
		s.respond(q, wire.Failure(err))
		return false
	case permit.Op != nil:
		s.replaceOp(q, permit.Op)
	}
	q.Refusal = err
	q.Filter = permit.Filter
	return true
}

// replaceOp changes the operation of q, and the memory that is reserved for it.
func (s *Session) replaceOp(q *wire.Request, op []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bytes = s.bytes + len(op) - len(q.Envelope.Op)
	q.Envelope.Op = op
}

// filterPages applies q.Filter to p, the first page of q. If the filter leaves no row, filterPages
// goes on to the next page. The client continues a scan after the last row that it has received, so
// only the final page may be empty.
func (s *Session) filterPages(q wire.Request, p *wire.Response) (_ *wire.Response, err error) {
	for q.Limit = wire.MaxPageRows; err == nil && len(p.Rows) > 0; {
		q.ContinueAfter(p.Rows[len(p.Rows)-1])
		shown := p.Rows[:0]
		for _, row := range p.Rows {
			ok, err := q.Filter(row)
			if err != nil {
				return nil, err
			}
			if ok {
				shown = append(shown, row)
			}
		}
		p.Rows = shown
		if len(shown) > 0 || !p.More {
			break
		}
		p, err = s.read(&q)
	}
	return p, err
}
