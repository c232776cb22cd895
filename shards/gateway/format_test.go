package gateway_test

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
)

// RT12: a router that claims a format is not served until the gateway's node has promised that format.
func TestFormatNeedsPromise(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const next = dataformat.Current + 1
		formats := dataformat.Range{Oldest: dataformat.Oldest, Newest: next}
		var promised atomic.Uint32
		promised.Store(uint32(dataformat.Current))
		c := routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: 1, Groups: 1,
			Router: router.Config{
				Formats: formats, Promised: func() dataformat.Format { return dataformat.Format(promised.Load()) },
			},
			AdjustEngine: func(c *shards.Config) { c.Machine.(*group.Machine).Formats = formats },
		})
		early := c.Router(2)
		early.UseFormat(next)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := early.Foreground().Submit(ctx, 1, filecluster.AppendOp, []byte("x"), plain); !errors.Is(err, errs.Interrupted) {
			t.Errorf("an operation of a format that was not promised: %v", err)
		}
		if f := c.Replica(group.First).Format(); f == next {
			t.Errorf("the group has format %d", f)
		}
		promised.Store(uint32(next))
		filecluster.Do(t, early, 1, filecluster.AppendOp, []byte("x"))
		filecluster.Do(t, c.Router(3), 1, filecluster.AppendOp, []byte("x"))
		if own, other := c.Replica(group.First).Format(), c.Router(3).Format(); own != next || other != next {
			t.Errorf("the group has format %d, and another router %d", own, other)
		}
	})
}

// G22: a malformed operation fails like any other refused operation, and the group goes on.
func TestMalformedOperation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := filecluster.New(t, nil)
		r, _ := connectClient(t, c, funcGuard(func(gateway.Request) (gateway.Permit, error) { return gateway.Permit{}, nil }))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // a group that has halted never answers
		defer cancel()
		bad := must(r.Foreground().Submit(ctx, 1, []byte{0x3f, 1, 2}, nil, plain))
		good := must(r.Foreground().Submit(ctx, 1, filecluster.AppendOp, []byte("data"), plain))
		if result, err := bad.Wait(ctx); err != nil || result.Kind != errs.Invalid {
			t.Fatalf("a malformed operation: %v, %v", result.Kind, err)
		}
		if result, err := good.Wait(ctx); err != nil || result.Kind != errs.OK {
			t.Errorf("the operation behind a malformed one: %v, %v", result.Kind, err)
		}
	})
}

// futureFormat is beyond the formats of the router that connectClient returns.
const futureFormat = dataformat.Current + 2

var futureOp = contents.Append{Ino: filecluster.File, Quota: 1}.Encode()

// futureApp takes futureOp for an operation that futureFormat has introduced.
type futureApp struct{ fsmachine.Machine }

func (a futureApp) Validate(f dataformat.Format, sub ids.Subgroup, op []byte) error {
	if f < futureFormat && bytes.Equal(op, futureOp) {
		return errs.NotSupported
	}
	return a.Machine.Validate(f, sub, op)
}

// substitutingGuard puts appendOp in the place of each operation, and counts the changes that it lets through.
type substitutingGuard struct {
	funcGuard
	changes *atomic.Int32
}

func (g substitutingGuard) Redact(gateway.Change) []byte {
	g.changes.Add(1)
	return filecluster.AppendOp
}

// RT13: a guard's substitute for a new operation must not bring the rows of that operation to an old client.
func TestOldClientGetsNoSubstitute(t *testing.T) {
	formats := dataformat.Range{Oldest: dataformat.Oldest, Newest: futureFormat}
	c := routertest.New(t, routertest.Config{
		App: futureApp{}, Shards: 3, Groups: 1, Router: router.Config{Formats: formats},
		AdjustEngine: func(c *shards.Config) { c.Machine.(*group.Machine).Formats = formats },
	})
	guard := substitutingGuard{admitAll, new(atomic.Int32)}
	client, _ := connectClient(t, c, guard)
	writer := c.Router(2)
	writer.UseFormat(futureFormat)
	for i, step := range []struct {
		op      []byte
		changes int32 // so far
	}{
		{filecluster.AppendOp, 0}, // the client has not read the file yet
		{filecluster.AppendOp, 1},
		{futureOp, 1},
	} {
		filecluster.Do(t, writer, 1, step.op, []byte("x"))
		row, _ := must(client.ReadLatest(index.NewScope(t.Context()), 1)).Get(contents.AttrKey(filecluster.File))
		if size := must(contents.DecodeAttr(row)).Size; size != int64(i+1) {
			t.Errorf("after operation %d, the client sees the size %d", i, size)
		}
		if got := guard.changes.Load(); got != step.changes {
			t.Errorf("after operation %d, the guard has let %d changes through, want %d", i, got, step.changes)
		}
	}
}

// stubTranslator marks the rows and the answers that pass through it.
type stubTranslator struct{}

func (stubTranslator) Row(dataformat.Format, ids.Subgroup, []byte, []byte) []byte {
	return []byte("translated")
}

func (stubTranslator) Query(_ context.Context, _ *router.Router, _ index.Reader, request, p []byte) (int, error) {
	return copy(p, "relayed "+string(request)), nil
}

// RT14: a gateway translates for a client exactly while the client's format is older than the active one.
func TestOldClientIsTranslated(t *testing.T) {
	formats := dataformat.Range{Oldest: dataformat.Oldest, Newest: futureFormat}
	elsewhere := func(index.Reader, gateway.ReadData, []byte, []byte) (int, error) { return 0, errs.CrossDevice }
	for _, active := range []dataformat.Format{futureFormat - 1, futureFormat} {
		c := routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: 3, Groups: 1,
			Router:       router.Config{Formats: formats, Query: elsewhere, Translator: stubTranslator{}},
			AdjustEngine: func(c *shards.Config) { c.Machine.(*group.Machine).Formats = formats },
		})
		c.Router(1).UseFormat(active)
		filecluster.Do(t, c.Router(1), 1, filecluster.AppendOp, []byte("x"))
		client, _ := connectClient(t, c, admitAll)
		state := must(client.ReadLatest(index.NewScope(t.Context()), 1))
		var scanned []byte
		state.Scan(contents.AttrKey(filecluster.File), contents.AttrKey(filecluster.File+1), func(_, value []byte) bool {
			scanned = bytes.Clone(value)
			return false
		})
		got, _ := state.Get(contents.AttrKey(filecluster.File))
		p := make([]byte, 100)
		n, err := client.Query(t.Context(), state, []byte("query"), p)
		isOld := active == futureFormat
		if (string(scanned) == "translated") != isOld || !bytes.Equal(got, scanned) {
			t.Errorf("format %d: the rows are %q and %q", active, scanned, got)
		}
		if isOld && string(p[:n]) != "relayed query" || !isOld && !errors.Is(err, errs.CrossDevice) {
			t.Errorf("format %d: the query returns %q, %v", active, p[:n], err)
		}
	}
}

// GR10: a subgroup keeps its rules in a move, although neither its new group nor that group's node has heard of them.
func TestFormatFollowsMove(t *testing.T) {
	const next = dataformat.Current + 1
	formats := dataformat.Range{Oldest: dataformat.Oldest, Newest: next}
	c := routertest.New(t, routertest.Config{
		App: fsmachine.Machine{}, Shards: 1, Groups: 2, Router: router.Config{Formats: formats},
		AdjustEngine: func(c *shards.Config) { c.Machine.(*group.Machine).Formats = formats },
	})
	c.Router(3).UseFormat(next)
	filecluster.Do(t, c.Router(3), 1, filecluster.AppendOp, []byte("x"))
	c.Move(2, 1)
	if f := c.Replica(2).Format(); f != next {
		t.Errorf("the destination has format %d", f)
	}
}

// RT12: a node's promise is not enough for a client, because the finalization may wait for another node.
func TestClientCannotActivateFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const next = dataformat.Current + 1
		formats := dataformat.Range{Oldest: dataformat.Oldest, Newest: next}
		c := routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: 3, Groups: 1, Router: router.Config{Formats: formats},
			AdjustEngine: func(c *shards.Config) { c.Machine.(*group.Machine).Formats = formats },
		})
		r, _ := connectClient(t, c, funcGuard(func(gateway.Request) (gateway.Permit, error) { return gateway.Permit{}, nil }))
		r.UseFormat(next)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := r.Foreground().Submit(ctx, 1, filecluster.AppendOp, []byte("x"), plain); !errors.Is(err, errs.Interrupted) {
			t.Errorf("an operation of a format that is not active: %v", err)
		}
		c.Router(1).UseFormat(next)
		filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("x"))
	})
}
