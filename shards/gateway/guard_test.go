package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/shards/wire"
	"dfs/tests/filecluster"
)

// funcGuard is a Guard for incarnation 1 that hides all changes.
type funcGuard func(gateway.Request) (gateway.Permit, error)

func (funcGuard) Mount() uint32                { return 1 }
func (funcGuard) Incarnation() uint32          { return 1 }
func (funcGuard) Redact(gateway.Change) []byte { return nil }

func (funcGuard) Readable(gateway.Change, []group.Row) []group.Row { return nil }

func (g funcGuard) Check(_ context.Context, q gateway.Request) (gateway.Permit, error) {
	if q.Access == gateway.AccessBarrier {
		return gateway.Permit{}, nil
	}
	return g(q)
}

// connectClient returns the router of a client of node 1, and the errors of its gateway.
func connectClient(t *testing.T, c *routertest.Cluster, g gateway.Guard) (*router.Router, <-chan error) {
	return connectAs(t, c, ids.ClientID(1), g)
}

// connectAs is connectClient for any client.
func connectAs(t *testing.T, c *routertest.Cluster, id ids.NodeID, g gateway.Guard) (*router.Router, <-chan error) {
	requests, responses, failed := make(chan *buffers.Ref, 4096), make(chan *buffers.Ref, 4096), make(chan error, 1)
	r := router.New(router.Config{
		Self: id, Incarnation: 1, Shards: 3, Send: func(_ ids.NodeID, msg *buffers.Ref) { requests <- msg },
		Formats: dataformat.Range{Oldest: dataformat.Oldest, Newest: dataformat.Current + 1},
	})
	r.SetRoutes(router.Routes{Nodes: map[ids.Group][]ids.NodeID{group.First: {1}}})
	r.OnUp(1)
	peer := c.Router(1).Gateway().Accept(id, g, func(msg *buffers.Ref) { responses <- msg })
	var running sync.WaitGroup
	running.Go(func() { r.Run(t.Context()) })
	running.Go(func() {
		defer peer.Close()
		for {
			select {
			case msg := <-responses:
				r.OnMessage(1, routertest.Transmit(msg))
			case msg := <-requests:
				if err := peer.Handle(routertest.Transmit(msg)); err != nil {
					failed <- err
					return
				}
			case <-t.Context().Done():
				return
			}
		}
	})
	t.Cleanup(func() { r.Close(); running.Wait() })
	return r, failed
}

// RT7: the gateway submits what the guard says, and has the client retry if the guard cannot decide.
func TestGuardedOperations(t *testing.T) {
	c := filecluster.New(t, nil)
	var checks atomic.Int32
	r, failed := connectClient(t, c, funcGuard(func(q gateway.Request) (gateway.Permit, error) {
		switch {
		case checks.Add(1) == 1:
			return gateway.Permit{}, errs.Unavailable
		case q.Access == gateway.AccessCall && string(q.Op) != "allowed":
			return gateway.Permit{}, errs.AccessDenied
		case q.Sub == 2:
			return gateway.Permit{}, errs.ReadOnly
		}
		return gateway.Permit{Op: contents.Append{Ino: filecluster.File + 1}.Encode()}, nil
	}))
	filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("data"))
	res := must(must(r.Foreground().Submit(t.Context(), 2, filecluster.AppendOp, nil, plain)).Wait(t.Context()))
	if res.Kind != errs.ReadOnly {
		t.Errorf("a refused operation: %v", res.Kind)
	}
	node := c.Router(1)
	if got := filecluster.ContentsOf(t, node, node.Applied(index.NewScope(t.Context()), 1), filecluster.File+1); got != "data" {
		t.Errorf("the replacement wrote %q", got)
	}
	node.Gateway().Handle("method", func(context.Context, *group.Replica, []byte) ([]byte, error) { return nil, nil })
	if _, err := r.Call(t.Context(), group.First, "method", nil); !errors.Is(err, errs.AccessDenied) {
		t.Errorf("a call: %v", err)
	}
	must(r.Call(t.Context(), group.First, "method", []byte("allowed")))
	r.SetMount(2)
	answered := make(chan struct{})
	must(r.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, nil, plain)).Then(func() { close(answered) })
	select {
	case <-failed:
	case <-answered:
		t.Error("the gateway accepted an operation of another incarnation")
	}
}

// RT7: a filter applies to all pages of a read, also if it empties some.
func TestGuardedHistory(t *testing.T) {
	c := filecluster.New(t, nil)
	var calls []*router.Call
	for range 300 {
		calls = append(calls, must(c.Router(1).Foreground().Submit(t.Context(), 1, filecluster.AppendOp, []byte("x"), plain)))
	}
	must(calls[len(calls)-1].Wait(t.Context()))
	r, _ := connectClient(t, c, funcGuard(func(gateway.Request) (gateway.Permit, error) {
		return gateway.Permit{Filter: func(row group.Row) (bool, error) {
			return must(contents.DecodeAttr(row.Value)).Size%150 == 1, nil
		}}, nil
	}))
	must(r.ReadLatest(index.NewScope(t.Context()), 1))
	var sizes []int64
	r.History(index.NewScope(t.Context()), 1, contents.AttrKey(filecluster.File), func(_ hlc.Timestamp, value []byte, _ bool) bool {
		sizes = append(sizes, must(contents.DecodeAttr(value)).Size)
		return true
	})
	if fmt.Sprint(sizes) != "[151 1]" {
		t.Errorf("saw the sizes %v", sizes)
	}
}

// RT7: a client that may no longer read a row does not get the row along with a change.
func TestGuardedEcho(t *testing.T) {
	c := filecluster.New(t, nil)
	filecluster.Do(t, c.Router(1), 1, filecluster.AppendOp, []byte("shown"))
	var withheld atomic.Bool
	r, _ := connectClient(t, c, funcGuard(func(q gateway.Request) (gateway.Permit, error) {
		if withheld.Load() && q.Access == gateway.AccessGet {
			return gateway.Permit{}, errs.Stale
		}
		return gateway.Permit{}, nil
	}))
	read := func() bool {
		key := contents.AttrKey(filecluster.File)
		_, ok := must(r.ReadLatestWith(index.NewScope(t.Context()), 1, key)).Get(key)
		return ok
	}
	if !read() {
		t.Fatal("the client cannot read the row")
	}
	withheld.Store(true)
	filecluster.Do(t, c.Router(1), 1, filecluster.AppendOp, []byte("hidden"))
	for range 2 { // the second read would find what the first has cached
		if read() {
			t.Error("the client has a row that the guard withholds")
		}
	}
}

// RT7: Prefetch shows a client only the rows that it may read one by one.
func TestGuardedPrefetch(t *testing.T) {
	c := filecluster.New(t, nil)
	filecluster.Do(t, c.Router(1), 1, filecluster.AppendOp, []byte("shown"))
	filecluster.Do(t, c.Router(1), 2, filecluster.AppendOp, []byte("hidden"))
	r, _ := connectClient(t, c, funcGuard(func(q gateway.Request) (gateway.Permit, error) {
		if q.Sub == 2 {
			return gateway.Permit{}, errs.Stale
		}
		return gateway.Permit{}, nil
	}))
	key, ctx := contents.AttrKey(filecluster.File), index.NewScope(t.Context())
	must(0, r.Prefetch(ctx, []wire.Span{{Sub: 1, Key: key}, {Sub: 2, Key: key}}, 0))
	before := r.Requests()
	if _, ok := r.Applied(ctx, 1).Get(key); !ok || r.Requests() != before {
		t.Error("the permitted row was not fetched")
	}
	if _, ok := r.Applied(ctx, 2).Get(key); ok {
		t.Error("the client has a row that the guard withholds")
	}
	if index.Strict(r.Applied(ctx, 2)).Get(key); !errors.Is(ctx.ReadErr(), errs.Stale) {
		t.Errorf("a strict read of that row: %v", ctx.ReadErr())
	}
}

// RT7: the guard checks the query of each span, and a refusal costs no other span its answer.
func TestGuardedFetch(t *testing.T) {
	c := filecluster.New(t, nil)
	r, _ := connectClient(t, c, funcGuard(func(q gateway.Request) (gateway.Permit, error) {
		if q.Access == gateway.AccessQuery && string(q.Key) == string(contents.ReadRequest(filecluster.File, 1)) {
			return gateway.Permit{}, errs.Stale
		}
		return gateway.Permit{}, nil
	}))
	filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("data"))
	span := func(off int64) wire.Span {
		return wire.Span{Sub: 1, Key: contents.AttrKey(filecluster.File), Query: contents.ReadRequest(filecluster.File, off), Limit: 10}
	}
	got := r.Fetch(t.Context(), []wire.Span{span(1), span(0)})
	if got[0].Data != nil || string(got[1].Data) != "data" || got[1].Row == nil {
		t.Errorf("got %q", got)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

var plain = router.SubmitOptions{}
