package router_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/shards/wire"
	"dfs/tests/filecluster"
)

// A read of remote rows that is canceled or outlives the router fails its Scope, and no other.
func TestFailedReads(t *testing.T) {
	key, end := contents.AttrKey(filecluster.File), contents.AttrKey(filecluster.File+1)
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 1, Groups: 1})
	filecluster.Do(t, c.Router(1), 1, filecluster.AppendOp, []byte("a"))
	r := c.Router(filecluster.Outsider)
	state := must(r.ReadLatest(index.NewScope(t.Context()), 1))
	reads := map[string]func(index.Scope) bool{
		"Get":  func(s index.Scope) bool { _, ok := r.At(s, 1, hlc.Latest).Get(key); return ok },
		"Last": func(s index.Scope) bool { _, _, ok := index.Bind(s, state).Last(key, end); return ok },
		"Scan": func(s index.Scope) (ok bool) {
			r.Applied(s, 1).Scan(key, end, func(_, _ []byte) bool { ok = true; return true })
			return ok
		},
		"History": func(s index.Scope) (ok bool) {
			r.History(s, 1, key, func(hlc.Timestamp, []byte, bool) bool { ok = true; return true })
			return ok
		},
	}
	expect := func(patience time.Duration, want errs.Kind) {
		t.Helper()
		for name, read := range reads {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			found, err := index.ReadValue(ctx, read)
			if cancel(); errs.KindOf(err) != want || found != (want == errs.OK) || state.Err() != nil {
				t.Errorf("%s: %v, %v, want %v; another reader has %v", name, found, err, want, state.Err())
			}
		}
	}
	c.Hold(filecluster.Outsider, 1)
	expect(5*time.Millisecond, errs.Interrupted)
	c.Reconnect(1, filecluster.Outsider)
	expect(time.Hour, errs.OK)
	r.Close()
	expect(time.Hour, errs.Unavailable)
}

// A second read of a remote state in the past takes no round trip, but that of another state does.
func TestFinalStateIsRemembered(t *testing.T) {
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 1, Groups: 1})
	filecluster.Do(t, c.Router(1), 1, filecluster.AppendOp, []byte("a"))
	r := c.Router(filecluster.Outsider)
	at := index.TimestampOf(must(r.ReadLatest(index.NewScope(t.Context()), 1)))
	must(r.ReadAt(index.NewScope(t.Context()), 1, at))
	future := at + hlc.Timestamp(time.Hour)
	if err := r.AwaitAt(t.Context(), 1, future); errs.KindOf(err) != errs.Future {
		t.Fatal(err)
	}
	c.Hold(filecluster.Outsider, 1)
	wants := map[hlc.Timestamp]errs.Kind{at: errs.OK, at + 1: errs.Interrupted, future: errs.Interrupted}
	for when, want := range wants {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Millisecond)
		err := r.AwaitAt(ctx, 1, when)
		if cancel(); errs.KindOf(err) != want {
			t.Errorf("read at %v: %v, want %v", when, err, want)
		}
	}
}

// Config.Timeout ends a read of rows, which is then not mistaken for a missing inode.
func TestReadTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: 1, Groups: 1, Router: router.Config{Timeout: time.Second},
		})
		r := c.Router(filecluster.Outsider)
		names := must(r.ReadLatest(index.NewScope(t.Context()), ids.Namespace))
		c.Hold(1, filecluster.Outsider)
		synctest.Wait()
		r.OnDown(1)
		if _, err := namespace.Stat(names, ids.RootIno); errs.KindOf(err) != errs.IO || names.Err() != err {
			t.Errorf("Stat: %v, and the reader has %v", err, names.Err())
		}
	})
}

// A router does not depend on a data group for rows that it has only prefetched.
func TestPrefetchAddsNoDependency(t *testing.T) {
	c := filecluster.NewSplit(t, nil)
	filecluster.Do(t, c.Router(2), 1, filecluster.AppendOp, []byte("not synced"))
	r := c.Router(filecluster.Outsider)
	must(0, r.Prefetch(t.Context(), []wire.Span{{Sub: 1, Key: contents.AttrKey(filecluster.File)}}, 0))
	before := r.Requests()
	if must(0, r.Sync(t.Context())); r.Requests() != before {
		t.Error("Sync needs the group")
	}
}

// RT2: an operation is stamped later than a state that its router has peeked at, also in a local replica.
func TestPeekAdvancesClock(t *testing.T) {
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 3, Groups: 1})
	for _, peeker := range []*router.Router{c.Router(1), c.Router(filecluster.Outsider)} {
		filecluster.Do(t, peeker, 1, filecluster.AppendOp, []byte("opens the session"))
		writer := c.Router(filecluster.Outsider + 1)
		filecluster.Do(t, writer, 1, filecluster.AppendOp, []byte("data"))
		if err := peeker.PeekLatest(index.NewScope(t.Context()), 1); err != nil || peeker.Clock() < writer.Seen(1) {
			t.Errorf("the clock is at %v after a peek at %v: %v", peeker.Clock(), writer.Seen(1), err)
		}
	}
}
