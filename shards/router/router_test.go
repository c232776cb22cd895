package router_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/tests/filecluster"
)

var (
	plain    = router.SubmitOptions{}
	optional = router.SubmitOptions{Optional: true}
	corked   = router.SubmitOptions{NoWait: true, Corked: true}
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// RT1, GR1: an operation whose response was lost is not applied again, and has its first result.
func TestLostResponse(t *testing.T) {
	c := filecluster.NewSplit(t, nil)
	r := c.Router(filecluster.Outsider)
	filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("a"))
	c.Hold(2, filecluster.Outsider)
	call := must(r.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, []byte("b"), plain))
	for filecluster.ReadAll(t, c.Router(2), 1) != "ab" {
		time.Sleep(time.Millisecond)
	}
	c.Reconnect(2, filecluster.Outsider)
	if at := must(contents.DecodeOffset(must(call.Wait(t.Context())).Body)); at != 1 {
		t.Errorf("the repeated append reports offset %d, want 1", at)
	}
	if got := filecluster.ReadAll(t, r, 1); got != "ab" {
		t.Errorf("file has %q, want %q", got, "ab")
	}
}

// RT1, GR2: pipelined operations keep their order while their shards move and links break.
func TestOrderAcrossMoves(t *testing.T) {
	for _, node := range []ids.NodeID{1, 2, filecluster.Outsider} {
		c := filecluster.New(t, nil)
		r := c.Router(node)
		var calls []*router.Call
		var want [3]bytes.Buffer
		var stop atomic.Bool
		var writer sync.WaitGroup
		writer.Go(func() {
			for i := 0; !stop.Load(); i++ {
				sub, line := ids.Subgroup(1+i/5%2), fmt.Appendln(nil, i)
				calls = append(calls, must(r.Foreground().Submit(t.Context(), sub, filecluster.AppendOp, line, plain)))
				want[sub].Write(line)
				if i%20 == 19 {
					time.Sleep(time.Millisecond) // keeps the files small
				}
			}
		})
		c.Move(2, 1)
		c.Reconnect(2, filecluster.Outsider)
		c.Move(2, 2)
		c.Move(3, 1, 2)
		c.Reconnect(2, 3)
		c.Move(2, 2)
		stop.Store(true)
		writer.Wait()
		var last hlc.Timestamp
		for i, call := range calls {
			res := must(call.Wait(t.Context()))
			if res.Kind != errs.OK || res.Timestamp <= last {
				t.Fatalf("node %d, operation %d: %v at %v, after one at %v", node, i, res.Kind, res.Timestamp, last)
			}
			last = res.Timestamp
		}
		for _, sub := range []ids.Subgroup{1, 2} {
			if got := filecluster.ReadAll(t, r, sub); got != want[sub].String() {
				t.Errorf("node %d, shard %d: file has %d bytes, want %d in order", node, sub, len(got), want[sub].Len())
			}
		}
	}
}

// RT2: what a router has read in one group is durable before its next operation in another, which
// is stamped later although that group's clock is behind.
func TestEffectFollowsCause(t *testing.T) {
	for _, node := range []ids.NodeID{2, 3, filecluster.Outsider} {
		c := filecluster.NewSplit(t, map[ids.Group]time.Duration{2: 2 * time.Second})
		r := c.Router(node)
		filecluster.ReadAll(t, r, 1)
		filecluster.Do(t, c.Router(8), 1, filecluster.AppendOp, []byte("first"))
		time.Sleep(30 * time.Millisecond) // after a sync, the engine syncs eagerly for a while
		cause := filecluster.Do(t, c.Router(8), 1, filecluster.AppendOp, []byte("cause"))
		filecluster.ReadAll(t, r, 1)
		effect := filecluster.Do(t, r, 2, filecluster.AppendOp, []byte("effect"))
		if durable := c.Replica(2).Engine.Progress().Durable; durable < cause.Version {
			t.Errorf("node %d: the cause is version %v, but only %v is durable", node, cause.Version, durable)
		}
		if effect.Timestamp <= cause.Timestamp {
			t.Errorf("node %d: the effect has timestamp %v, its cause %v", node, effect.Timestamp, cause.Timestamp)
		}
	}
}

// RT3, RT4: a cached row is replaced after a remote change, of which the observer hears first. It
// hears nothing of rows that the router has not read.
func TestCacheCoherence(t *testing.T) {
	c := filecluster.NewSplit(t, nil)
	r := c.Router(filecluster.Outsider)
	var heard atomic.Int32
	r.SetObserver(group.Observer{Applied: func(_ ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) {
		if op != nil {
			heard.Add(1)
		}
	}})
	for size := range int64(20) {
		a, _ := contents.Stat(must(r.ReadLatest(index.NewScope(t.Context()), 1)), filecluster.File)
		if a.Size != size || int64(heard.Load()) != size {
			t.Fatalf("after %d appends the size is %d and the observer has heard of %d", size, a.Size, heard.Load())
		}
		filecluster.Do(t, c.Router(2), 1, filecluster.AppendOp, []byte("x"))
		filecluster.Do(t, c.Router(2), 1, contents.Append{Ino: filecluster.File + 1}.Encode(), []byte("y"))
	}
	state := must(r.ReadLatest(index.NewScope(t.Context()), 1))
	contents.Stat(state, filecluster.File)
	c.Hold(filecluster.Outsider, 2)
	if a, _ := contents.Stat(state, filecluster.File); a.Size != 20 { // blocks unless it is cached
		t.Errorf("cached size is %d, want 20", a.Size)
	}
}

// A linearizable read of one row takes one request, whether the row is new to the router or another
// router has changed the row.
func TestRowComesWithBarrier(t *testing.T) {
	c := filecluster.NewSplit(t, nil)
	r := c.Router(filecluster.Outsider)
	must(0, r.AwaitLatest(t.Context(), 1)) // opens the session
	for size := int64(1); size <= 3; size++ {
		filecluster.Do(t, c.Router(2), 1, filecluster.AppendOp, []byte("x"))
		before := r.Requests()
		a, _ := contents.Stat(must(r.ReadLatestWith(index.NewScope(t.Context()), 1, contents.AttrKey(filecluster.File))), filecluster.File)
		if sent := r.Requests() - before; a.Size != size || sent != 1 {
			t.Errorf("the size is %d after %d appends, and that took %d requests", a.Size, size, sent)
		}
	}
}

// After its own writes, a router knows what a shard has charged to their quota without asking.
func TestChargeIsEchoed(t *testing.T) {
	const quota = 7
	r := filecluster.NewSplit(t, nil).Router(filecluster.Outsider)
	for size := int64(1); size <= 3; size++ {
		filecluster.Do(t, r, 1, contents.Append{Ino: filecluster.File, Quota: quota}.Encode(), []byte("x"))
		state, before := must(r.ReadLatest(index.NewScope(t.Context()), 1)), r.Requests()
		if charged, sent := contents.Charged(state, quota), r.Requests()-before; charged != size || sent != 0 {
			t.Errorf("%d of %d bytes are charged, and that took %d requests", charged, size, sent)
		}
	}
}

// RT5: a router whose acknowledged write is lost with its group is fenced rather than told that it is
// durable. A router that has seen only durable state continues.
func TestLostTailFences(t *testing.T) {
	c := filecluster.NewSplit(t, nil)
	careful, exposed := c.Router(8), c.Router(filecluster.Outsider)
	filecluster.Do(t, careful, 1, filecluster.AppendOp, []byte("kept"))
	filecluster.ReadAll(t, exposed, 1)
	if err := careful.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	for {
		time.Sleep(30 * time.Millisecond) // after a sync, the engine syncs eagerly for a while
		if res := filecluster.Do(t, exposed, 1, filecluster.AppendOp, []byte("!")); c.Replica(2).Engine.Progress().Durable < res.Version {
			break
		}
	}
	c.LoseTail(2)
	if err := exposed.Sync(t.Context()); !errors.Is(err, errs.Fenced) {
		t.Errorf("Sync after the loss of a write: %v, want %v", err, errs.Fenced)
	}
	if got := filecluster.ReadAll(t, careful, 1); got[:4] != "kept" {
		t.Errorf("file has %q after the crash", got)
	}
}

// GR3: a fence stops a mount in all groups.
func TestFence(t *testing.T) {
	c := filecluster.NewSplit(t, nil)
	if err := c.Fence(t.Context(), 1, filecluster.Outsider, 1); err != nil {
		t.Fatal(err)
	}
	r := c.Router(filecluster.Outsider)
	filecluster.Do(t, r, 2, filecluster.AppendOp, []byte("incarnation 2"))
	if err := c.Fence(t.Context(), 1, filecluster.Outsider, 2); err != nil {
		t.Fatal(err)
	}
	_, err := must(r.Foreground().Submit(t.Context(), 2, filecluster.AppendOp, []byte("fenced"), plain)).Wait(t.Context())
	if got := filecluster.ReadAll(t, c.Router(1), 2); !errors.Is(err, errs.Fenced) || got != "incarnation 2" {
		t.Errorf("append after the fence: %v, and the file has %q", err, got)
	}
}

// RT4: a replica that has restarted does not know which rows changed before, so it must not let a
// router cache the row of an earlier read.
func TestOldReadIsNotCachedAfterRestart(t *testing.T) {
	c := filecluster.New(t, nil)
	c.Move(2, 1)
	r := c.Router(filecluster.Outsider)
	filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("once"))
	old, err := r.ReadLatest(index.NewScope(t.Context()), 1)
	if err != nil {
		t.Fatal(err)
	}
	filecluster.Do(t, r, 1, filecluster.AppendOp, []byte(" more"))
	if err := r.Sync(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	c.Restart(2)
	contents.Stat(old, filecluster.File)
	latest, err := r.ReadLatest(index.NewScope(t.Context()), 1)
	if err != nil {
		t.Fatal(err)
	}
	if a, _ := contents.Stat(latest, filecluster.File); a.Size != 9 {
		t.Errorf("the file has %d bytes, want 9", a.Size)
	}
}

// A group that goes down does not hold up a lane that has only read a durable shard there, or
// submitted optional operations, whether or not those were answered.
func TestOutageSparesLane(t *testing.T) {
	c := filecluster.New(t, nil)
	c.Move(2, 1, 3)
	c.Move(3, 2)
	r, other, exposed := c.Router(filecluster.Outsider), c.Router(8), c.Router(7)
	filecluster.ReadAll(t, exposed, 3) // opening a session syncs the group
	filecluster.ReadAll(t, r, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	filecluster.Do(t, other, 1, filecluster.AppendOp, []byte("durable"))
	if err := other.Sync(ctx); err != nil {
		t.Fatal(err)
	}
	time.Sleep(100 * time.Millisecond) // after a sync, the engine syncs eagerly for a while
	must(must(r.Foreground().Submit(ctx, 3, filecluster.AppendOp, []byte("a"), optional)).Wait(ctx))
	filecluster.ReadAll(t, r, 1)
	filecluster.ReadAll(t, exposed, 3)
	held := c.Hold(filecluster.Outsider, 2)
	unanswered := must(r.Foreground().Submit(ctx, 3, filecluster.AppendOp, []byte("b"), optional))
	<-held
	r.OnDown(2)
	exposed.OnDown(2)

	blocked := must(exposed.Foreground().Submit(ctx, 2, filecluster.AppendOp, []byte("effect"), plain))
	if _, err := must(r.Foreground().Submit(ctx, 2, filecluster.AppendOp, []byte("c"), plain)).Wait(ctx); err != nil {
		t.Errorf("a write to another group: %v", err)
	}
	if _, err := unanswered.Wait(ctx); !errors.Is(err, errs.Unavailable) {
		t.Errorf("the optional operation: %v, want %v", err, errs.Unavailable)
	}
	if blocked.Ready() {
		t.Error("RT2: a write has passed the read of a change that is not durable")
	}
}

// The loss of an optional operation does not fence the router, and SyncOwner reports it.
func TestOptionalOperationIsLost(t *testing.T) {
	c := filecluster.New(t, nil)
	c.Move(2, 1)
	r, ctx := c.Router(filecluster.Outsider), t.Context()
	submit := func() ids.Version {
		return must(must(r.Background().Submit(ctx, 1, filecluster.AppendOp, []byte("a"), optional)).Wait(ctx)).Version
	}
	if err := r.SyncOwner(ctx, 1, submit()); err != nil {
		t.Fatal(err)
	}
	c.Calm(2)
	lost := submit()
	c.LoseTail(2)
	if err := r.SyncOwner(ctx, 1, lost); !errors.Is(err, errs.Fenced) || r.Err() != nil {
		t.Errorf("SyncOwner: %v, want %v; the router has the error %v", err, errs.Fenced, r.Err())
	}
	if err := r.SyncOwner(ctx, 1, submit()); err != nil {
		t.Errorf("the repetition: %v", err)
	}
}

// If a move goes back without what its destination had accepted, even synced writes are gone. A router that
// has used the destination must not continue as if they were there.
func TestUndoneMoveFences(t *testing.T) {
	c := filecluster.New(t, nil)
	c.Move(2, 1)
	writer, bystander := c.Router(filecluster.Outsider), c.Router(8)
	filecluster.Do(t, writer, 1, filecluster.AppendOp, []byte("synced"))
	filecluster.Do(t, bystander, 2, filecluster.AppendOp, []byte("elsewhere"))
	if err := writer.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, r := range []*router.Router{writer, bystander} {
		r.SetRoutes(router.Routes{Nodes: map[ids.Group][]ids.NodeID{1: {1}, 2: {2}}, Undone: map[ids.Group]uint64{2: 1}})
	}
	if err := writer.Err(); !errors.Is(err, errs.Fenced) || bystander.Err() != nil {
		t.Errorf("the writer has the error %v, want %v; the other router has %v", err, errs.Fenced, bystander.Err())
	}
}
