package hub

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/shards/group"
)

const queryMethod = "streams.query"

// A node has at most maxAskers queries in flight to a group, which leaves half of the router's
// requests to the mount (HB7). Beyond longPollers they return soon, so that any number of readers
// take turns.
const (
	maxAskers, longPollers = 256, 192
	longPoll, shortPoll    = time.Second, 10 * time.Millisecond
)

type queryKind byte

// The queries, with the fields that they use besides the stream.
const (
	queryRead    queryKind = iota // at, eager, poll
	queryHead                     // none
	queryState                    // none
	querySection                  // at.Time, index
	querySync                     // at
	numQueries
)

// A query asks a replica about a stream.
type query struct {
	kind   queryKind
	stream streams.ID
	at     streams.Position
	index  uint32
	eager  bool
	poll   time.Duration // how long to wait for an entry; 0, for as long as it takes, only within a node
}

// An answer has the fields that its query asked for. Only the state's Head answers a queryHead.
type answer struct {
	entries []streams.Entry
	state   streams.State
	section []byte
}

// query answers q from the local replica, or else from a gateway.
func (h *Hub) query(ctx context.Context, q query) (a answer, err error) {
	sub := h.subgroup(q.stream)
	for {
		local := h.router.Visit(sub, func(r *group.Replica, ended <-chan struct{}) {
			a, err = (&visit{Hub: h, replica: r, sub: sub, ctx: ctx, ended: ended}).answer(q)
		})
		if !local || errs.KindOf(err) == errs.Moved {
			a, err = h.ask(ctx, q)
		}
		if err != nil || q.kind != queryRead || len(a.entries) > 0 {
			return a, err
		}
	}
}

// askers is a semaphore for the queries in flight to one group. It is guarded by Hub.mu.
type askers struct {
	count   int
	waiting []chan struct{} // in the order of arrival; closed to pass on a place
}

func (a *askers) leave() {
	if len(a.waiting) == 0 {
		a.count--
		return
	}
	close(a.waiting[0])
	a.waiting = a.waiting[1:]
}

// admit waits until a group may get another query, and returns how long that may wait for an entry.
// Unless it fails, the caller must call leave.
func (h *Hub) admit(ctx context.Context, g ids.Group) (poll time.Duration, leave func(), err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.askers[g] == nil {
		h.askers[g] = &askers{}
	}
	a := h.askers[g]
	if a.count < maxAskers {
		a.count++
	} else {
		turn := make(chan struct{})
		a.waiting = append(a.waiting, turn)
		tasks.Unlocked(&h.mu, func() { err = h.sched.Wait(ctx, turn) })
		if !tasks.Closed(turn) {
			a.waiting = slices.DeleteFunc(a.waiting, func(c chan struct{}) bool { return c == turn })
			return 0, nil, err
		}
	}
	poll = longPoll
	if a.count > longPollers {
		poll = shortPoll
	}
	return poll, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		a.leave()
	}, nil
}

// ask sends q to a replica. The query counts as in flight until it is answered, even if ctx ends.
func (h *Hub) ask(ctx context.Context, q query) (answer, error) {
	if ctx.Err() != nil {
		return answer{}, tasks.Interrupted(ctx)
	}
	sub := h.subgroup(q.stream)
	g, _ := h.router.Locate(sub)
	poll, leave, err := h.admit(ctx, g)
	if err != nil {
		return answer{}, err
	}
	q.poll = poll
	body, err := h.detached(ctx, nil, func() ([]byte, error) {
		defer leave()
		return h.router.Ask(h.ctx, sub, queryMethod, q.encode())
	})
	if err != nil || len(body) == 0 {
		return answer{}, err
	}
	return decodeAnswer(body)
}

// detached runs fn in a goroutine of its own and returns its result. It does not wait for that once
// ctx ends or, with errs.Moved, once ended is closed.
func (h *Hub) detached(ctx context.Context, ended <-chan struct{}, fn func() ([]byte, error)) ([]byte, error) {
	var body []byte
	var failure error
	done := make(chan struct{})
	h.sched.Go(func() {
		body, failure = fn()
		close(done)
	})
	if err := h.sched.WaitEither(ctx, done, ended); err != nil {
		return nil, err
	}
	if !tasks.Closed(done) {
		return nil, errs.Moved
	}
	return body, failure
}

// serveQuery answers the query of another hub. The response to a poll that has expired is empty.
func (h *Hub) serveQuery(ctx context.Context, r *group.Replica, request []byte) ([]byte, error) {
	q, err := decodeQuery(request)
	if err != nil {
		return nil, err
	}
	a, err := (&visit{Hub: h, replica: r, sub: h.subgroup(q.stream), ctx: ctx}).answer(q)
	if err != nil || q.kind == queryRead && len(a.entries) == 0 {
		return nil, err
	}
	return a.encode(), nil
}

func (q *query) encode() []byte {
	b := streams.AppendPosition(streams.AppendID([]byte{byte(q.kind)}, q.stream), q.at)
	return codec.AppendUvarints(codec.AppendBool(b, q.eager), uint64(q.index), uint64(q.poll))
}

// decodeQuery parses a query from another node. It fails with errs.Invalid.
func decodeQuery(b []byte) (query, error) {
	d := codec.NewDecoder(b)
	q := query{
		kind: queryKind(d.Byte()), stream: streams.ReadID(&d), at: streams.ReadPosition(&d),
		eager: d.Bool(), index: d.Uint32(), poll: time.Duration(d.Uvarint()),
	}
	d.Require(q.kind < numQueries && q.poll > 0 && q.poll <= longPoll)
	if !d.Done() {
		return query{}, errs.New(errs.Invalid, "malformed query about a stream")
	}
	return q, nil
}

func (a *answer) encode() []byte {
	size := 128 + len(a.section)
	for i := range a.entries {
		size += a.entries[i].Size()
	}
	b := binary.AppendUvarint(streams.AppendState(make([]byte, 0, size), &a.state), uint64(len(a.entries)))
	for i := range a.entries {
		b = streams.AppendEntry(b, &a.entries[i])
	}
	return codec.AppendBytes(b, a.section)
}

// decodeAnswer parses an answer, which then aliases b. It fails with errs.Corrupt.
func decodeAnswer(b []byte) (answer, error) {
	d := codec.NewDecoder(b)
	a := answer{
		state:   streams.ReadState(&d),
		entries: codec.List(d.Count(pageEntries), func() streams.Entry { return streams.ReadEntry(&d) }),
		section: d.Bytes(streams.MaxData),
	}
	if !d.Done() {
		return answer{}, errs.New(errs.Corrupt, "malformed answer about a stream")
	}
	return a, nil
}
