package router_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

var (
	plain    = router.SubmitOptions{}
	optional = router.SubmitOptions{Optional: true}
	corked   = router.SubmitOptions{NoWait: true, Corked: true}
)

// Every test uses this inode, in whichever shard, and this node as a non-member.
const (
	file     ids.Ino    = 7
	outsider ids.NodeID = 9
)

func newCluster(t *testing.T, skew map[ids.Group]time.Duration) *routertest.Cluster {
	return routertest.New(t, routertest.Config{
		App: fsmachine.Machine{}, Shards: 3, Groups: 3, Skew: skew,
		Router: router.Config{Query: readFile},
	})
}

func readFile(r index.Reader, read router.ReadData, request, p []byte) (int, error) {
	return contents.Read(r, ids.Ino(request[0]), 0, p, read)
}

// newSplitCluster returns a cluster in which group 2 owns shard 1 and group 3 owns shard 2.
func newSplitCluster(t *testing.T, skew map[ids.Group]time.Duration) *routertest.Cluster {
	c := newCluster(t, skew)
	c.Move(2, 1)
	c.Move(3, 2)
	return c
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func do(t *testing.T, r *router.Router, sub ids.Subgroup, op []byte, data ...[]byte) shards.Result {
	t.Helper()
	res := must(must(r.Foreground().Submit(t.Context(), sub, op, slices.Concat(data...), plain)).Wait(t.Context()))
	if res.Kind != errs.OK {
		t.Fatalf("operation on subgroup %d: %v", sub, res.Kind)
	}
	return res
}

var appendOp = contents.Append{Ino: file}.Encode()

func contentsOf(t *testing.T, r *router.Router, state index.Reader, ino ids.Ino) string {
	p := make([]byte, 2<<20)
	return string(p[:must(r.Query(t.Context(), state, []byte{byte(ino)}, p))])
}

func readAll(t *testing.T, r *router.Router, sub ids.Subgroup) string {
	return contentsOf(t, r, must(r.ReadLatest(index.NewScope(t.Context()), sub)), file)
}

// RT1, GR1: an operation whose response was lost is not applied again, and has its first result.
func TestLostResponse(t *testing.T) {
	c := newSplitCluster(t, nil)
	r := c.Router(outsider)
	do(t, r, 1, appendOp, []byte("a"))
	c.Hold(2, outsider)
	call := must(r.Foreground().Submit(t.Context(), 1, appendOp, []byte("b"), plain))
	for readAll(t, c.Router(2), 1) != "ab" {
		time.Sleep(time.Millisecond)
	}
	c.Reconnect(2, outsider)
	if at := must(contents.DecodeOffset(must(call.Wait(t.Context())).Body)); at != 1 {
		t.Errorf("the repeated append reports offset %d, want 1", at)
	}
	if got := readAll(t, r, 1); got != "ab" {
		t.Errorf("file has %q, want %q", got, "ab")
	}
}

// RT1, GR2: pipelined operations keep their order while their shards move and links break.
func TestOrderAcrossMoves(t *testing.T) {
	for _, node := range []ids.NodeID{1, 2, outsider} {
		c := newCluster(t, nil)
		r := c.Router(node)
		var calls []*router.Call
		var want [3]bytes.Buffer
		var stop atomic.Bool
		var writer sync.WaitGroup
		writer.Go(func() {
			for i := 0; !stop.Load(); i++ {
				sub, line := ids.Subgroup(1+i/5%2), fmt.Appendln(nil, i)
				calls = append(calls, must(r.Foreground().Submit(t.Context(), sub, appendOp, line, plain)))
				want[sub].Write(line)
				if i%20 == 19 {
					time.Sleep(time.Millisecond) // keeps the files small
				}
			}
		})
		c.Move(2, 1)
		c.Reconnect(2, outsider)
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
			if got := readAll(t, r, sub); got != want[sub].String() {
				t.Errorf("node %d, shard %d: file has %d bytes, want %d in order", node, sub, len(got), want[sub].Len())
			}
		}
	}
}

// RT2: what a router has read in one group is durable before its next operation in another, which
// is stamped later although that group's clock is behind.
func TestEffectFollowsCause(t *testing.T) {
	for _, node := range []ids.NodeID{2, 3, outsider} {
		c := newSplitCluster(t, map[ids.Group]time.Duration{2: 2 * time.Second})
		r := c.Router(node)
		readAll(t, r, 1)
		do(t, c.Router(8), 1, appendOp, []byte("first"))
		time.Sleep(30 * time.Millisecond) // after a sync, the engine syncs eagerly for a while
		cause := do(t, c.Router(8), 1, appendOp, []byte("cause"))
		readAll(t, r, 1)
		effect := do(t, r, 2, appendOp, []byte("effect"))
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
	c := newSplitCluster(t, nil)
	r := c.Router(outsider)
	var heard atomic.Int32
	r.SetObserver(group.Observer{Applied: func(_ ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) {
		if op != nil {
			heard.Add(1)
		}
	}})
	for size := range int64(20) {
		a, _ := contents.Stat(must(r.ReadLatest(index.NewScope(t.Context()), 1)), file)
		if a.Size != size || int64(heard.Load()) != size {
			t.Fatalf("after %d appends the size is %d and the observer has heard of %d", size, a.Size, heard.Load())
		}
		do(t, c.Router(2), 1, appendOp, []byte("x"))
		do(t, c.Router(2), 1, contents.Append{Ino: file + 1}.Encode(), []byte("y"))
	}
	state := must(r.ReadLatest(index.NewScope(t.Context()), 1))
	contents.Stat(state, file)
	c.Hold(outsider, 2)
	if a, _ := contents.Stat(state, file); a.Size != 20 { // blocks unless it is cached
		t.Errorf("cached size is %d, want 20", a.Size)
	}
}

// A linearizable read of one row takes one request, whether the row is new to the router or another
// router has changed the row.
func TestRowComesWithBarrier(t *testing.T) {
	c := newSplitCluster(t, nil)
	r := c.Router(outsider)
	must(0, r.AwaitLatest(t.Context(), 1)) // opens the session
	for size := int64(1); size <= 3; size++ {
		do(t, c.Router(2), 1, appendOp, []byte("x"))
		before := r.Requests()
		a, _ := contents.Stat(must(r.ReadLatestWith(index.NewScope(t.Context()), 1, contents.AttrKey(file))), file)
		if sent := r.Requests() - before; a.Size != size || sent != 1 {
			t.Errorf("the size is %d after %d appends, and that took %d requests", a.Size, size, sent)
		}
	}
}

// After its own writes, a router knows what a shard has charged to their quota without asking.
func TestChargeIsEchoed(t *testing.T) {
	const quota = 7
	r := newSplitCluster(t, nil).Router(outsider)
	for size := int64(1); size <= 3; size++ {
		do(t, r, 1, contents.Append{Ino: file, Quota: quota}.Encode(), []byte("x"))
		state, before := must(r.ReadLatest(index.NewScope(t.Context()), 1)), r.Requests()
		if charged, sent := contents.Charged(state, quota), r.Requests()-before; charged != size || sent != 0 {
			t.Errorf("%d of %d bytes are charged, and that took %d requests", charged, size, sent)
		}
	}
}

// RT5: a router whose acknowledged write is lost with its group is fenced rather than told that it is
// durable. A router that has seen only durable state continues.
func TestLostTailFences(t *testing.T) {
	c := newSplitCluster(t, nil)
	careful, exposed := c.Router(8), c.Router(outsider)
	do(t, careful, 1, appendOp, []byte("kept"))
	readAll(t, exposed, 1)
	if err := careful.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	for {
		time.Sleep(30 * time.Millisecond) // after a sync, the engine syncs eagerly for a while
		if res := do(t, exposed, 1, appendOp, []byte("!")); c.Replica(2).Engine.Progress().Durable < res.Version {
			break
		}
	}
	c.LoseTail(2)
	if err := exposed.Sync(t.Context()); !errors.Is(err, errs.Fenced) {
		t.Errorf("Sync after the loss of a write: %v, want %v", err, errs.Fenced)
	}
	if got := readAll(t, careful, 1); got[:4] != "kept" {
		t.Errorf("file has %q after the crash", got)
	}
}

// GR3: a fence stops a mount in all groups.
func TestFence(t *testing.T) {
	c := newSplitCluster(t, nil)
	if err := c.Fence(t.Context(), 1, outsider, 1); err != nil {
		t.Fatal(err)
	}
	r := c.Router(outsider)
	do(t, r, 2, appendOp, []byte("incarnation 2"))
	if err := c.Fence(t.Context(), 1, outsider, 2); err != nil {
		t.Fatal(err)
	}
	_, err := must(r.Foreground().Submit(t.Context(), 2, appendOp, []byte("fenced"), plain)).Wait(t.Context())
	if got := readAll(t, c.Router(1), 2); !errors.Is(err, errs.Fenced) || got != "incarnation 2" {
		t.Errorf("append after the fence: %v, and the file has %q", err, got)
	}
}

// RT6: a shard keeps its history and its shared data through moves, also for a reader that was
// opened before, and the source deletes its copy.
func TestMoveKeepsHistory(t *testing.T) {
	c := newCluster(t, nil)
	r := c.Router(1)
	past := map[hlc.Timestamp]string{}
	write := func(op []byte, data ...[]byte) {
		at := do(t, r, 1, op, data...).Timestamp
		past[at] = readAll(t, r, 1)
	}
	big := bytes.Repeat([]byte("0123456789abcdef"), 1<<16)
	write(appendOp, big)
	for i := range 20 {
		write(contents.Write{Ino: file, Off: int64(i * 50000)}.Encode(), []byte("overwritten"))
	}
	write(contents.Clone{Src: file, Dst: file + 1, Len: int64(len(big))}.Encode())
	clone := readAll(t, r, 1)
	write(contents.Truncate{Ino: file, Size: 10}.Encode())
	write(contents.Drop{Inos: []ids.Ino{file}}.Encode())
	opened := must(r.ReadLatest(index.NewScope(t.Context()), 1))

	for i, to := range []ids.Group{2, 3, 2} {
		c.Move(to, 1)
		if grown := c.Replica(to).Engine.AppliedBytes(); i < 2 && grown > int64(len(big))+1<<16 {
			t.Errorf("group %d received %d bytes for %d bytes of shared data", to, grown, len(big))
		}
		write(appendOp, []byte("later"))
		for at, want := range past {
			if got := contentsOf(t, r, must(r.ReadAt(index.NewScope(t.Context()), 1, at)), file); got != want {
				t.Fatalf("in group %d the file differs at %v: %d bytes, want %d", to, at, len(got), len(want))
			}
		}
		if contentsOf(t, r, opened, file+1) != clone {
			t.Errorf("in group %d the clone differs for a reader opened before the move", to)
		}
	}
	for _, g := range []ids.Group{group.First, 3} {
		if keys := c.Replica(g).Index.Keys(1, nil, 1); len(keys) > 0 {
			t.Errorf("group %d still has key %x", g, keys[0])
		}
	}
}

// RT6: the namespace moves with its locks, in more than one page.
func TestMoveNamespace(t *testing.T) {
	c := newCluster(t, nil)
	r := c.Router(1)
	do(t, r, 0, namespace.Init{}.Encode())
	var want []string
	for i := range 1500 {
		want = append(want, fmt.Sprintf("%04d", i))
		do(t, r, 0, namespace.Create{Parent: ids.RootIno, Name: want[i], Mode: 0o100644}.Encode())
	}
	lock := locks.Lock{Owner: locks.Owner{Node: 1, Incarnation: 2, ID: 3}, End: 9}
	do(t, r, 0, locks.SetLock{Ino: 2, Lock: lock}.Encode())
	c.Move(2, 0)

	names := must(c.Router(outsider).ReadLatest(index.NewScope(t.Context()), 0))
	var got []string
	namespace.List(names, ids.RootIno, "", func(name string, _ ids.Ino, _ namespace.Type) bool {
		got = append(got, name)
		return true
	})
	if !slices.Equal(got, want) || !slices.Equal(locks.Held(names, 2), []locks.Lock{lock}) {
		t.Errorf("after the move: %d names, want %d; locks %v", len(got), len(want), locks.Held(names, 2))
	}
}

// GR4: a move that was abandoned halfway can be repeated, and the abandoned attempt leaves no trace.
func TestRepeatedMove(t *testing.T) {
	c := newCluster(t, nil)
	r := c.Router(1)
	do(t, r, 1, appendOp, []byte("once"))
	m := router.Move{ID: 1, From: group.First, To: 2, Shards: []ids.Subgroup{1}}
	err := r.Move(t.Context(), c.Replica(1), m, func(int64) {}, func(context.Context) error { return errs.Busy })
	if !errors.Is(err, errs.Busy) || c.Replica(2).State(1) != group.Incoming {
		t.Fatalf("abandoned move: %v, state %v", err, c.Replica(2).State(1))
	}
	do(t, r, 1, contents.Drop{Inos: []ids.Ino{file}}.Encode())
	c.Move(2, 1)
	if got := readAll(t, r, 1); got != "" {
		t.Errorf("a deleted file has %q", got)
	}
}

// handOver is a move of shard 1 from group 1 to group 2 that has completed its copy.
func handOver(t *testing.T) (*routertest.Cluster, router.Move) {
	c := newCluster(t, nil)
	do(t, c.Router(1), 1, appendOp, []byte("once"))
	m := router.Move{ID: 1, From: group.First, To: 2, Shards: []ids.Subgroup{1}}
	if err := transfer(t, c, m); err != nil || c.Replica(1).State(1) != group.Sealed {
		t.Fatalf("Move: %v; the source is in state %v", err, c.Replica(1).State(1))
	}
	return c, m
}

func transfer(t *testing.T, c *routertest.Cluster, m router.Move) error {
	return c.Router(1).Move(t.Context(), c.Replica(1), m, func(int64) {}, func(context.Context) error { return nil })
}

// If the source is lost, a complete copy is kept, and the namespace never starts empty.
func TestRecreateKeepsACompleteCopy(t *testing.T) {
	c, m := handOver(t)
	r := c.Router(2)
	if err := errors.Join(r.Recreate(t.Context(), m, nil), r.Activate(t.Context(), m)); err != nil {
		t.Fatal(err)
	}
	if a, _ := contents.Stat(c.Replica(2).Index.At(1, hlc.Latest), file); a.Size != 4 {
		t.Errorf("the file has %d bytes, want 4", a.Size)
	}
	m.ID, m.Shards = 2, []ids.Subgroup{ids.Namespace}
	if err := r.Recreate(t.Context(), m, nil); !errors.Is(err, router.ErrMustRevert) {
		t.Errorf("recreating the namespace: %v", err)
	}
	if err := r.Activate(t.Context(), m); !errors.Is(err, router.ErrMustRevert) {
		t.Errorf("activating an incomplete copy: %v", err)
	}
}

// A source that serves again, as after a takeover by a stale replica, outdates the copy. If the move
// is past that point, the source gives the subgroup up once more.
func TestSourceLosesItsSeal(t *testing.T) {
	c, m := handOver(t)
	r := c.Router(1)
	if err := r.Unseal(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	do(t, r, 1, appendOp, []byte(" more"))
	if got := readAll(t, r, 1); got != "once more" {
		t.Errorf("after Unseal the file has %q", got)
	}
	if err := transfer(t, c, m); !errors.Is(err, router.ErrMustRevert) {
		t.Errorf("repeating the move: %v", err)
	}
	if err := r.Discard(t.Context(), c.Replica(1), 1, m.ID+1); err != nil || c.Replica(1).State(1) != group.Absent {
		t.Errorf("Discard: %v; the source is in state %v", err, c.Replica(1).State(1))
	}
}

// RT4: a replica that has restarted does not know which rows changed before, so it must not let a
// router cache the row of an earlier read.
func TestOldReadIsNotCachedAfterRestart(t *testing.T) {
	c := newCluster(t, nil)
	c.Move(2, 1)
	r := c.Router(outsider)
	do(t, r, 1, appendOp, []byte("once"))
	old, err := r.ReadLatest(index.NewScope(t.Context()), 1)
	if err != nil {
		t.Fatal(err)
	}
	do(t, r, 1, appendOp, []byte(" more"))
	if err := r.Sync(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	c.Restart(2)
	contents.Stat(old, file)
	latest, err := r.ReadLatest(index.NewScope(t.Context()), 1)
	if err != nil {
		t.Fatal(err)
	}
	if a, _ := contents.Stat(latest, file); a.Size != 9 {
		t.Errorf("the file has %d bytes, want 9", a.Size)
	}
}

// A group that goes down does not hold up a lane that has only read a durable shard there, or
// submitted optional operations, whether or not those were answered.
func TestOutageSparesLane(t *testing.T) {
	c := newCluster(t, nil)
	c.Move(2, 1, 3)
	c.Move(3, 2)
	r, other, exposed := c.Router(outsider), c.Router(8), c.Router(7)
	readAll(t, exposed, 3) // opening a session syncs the group
	readAll(t, r, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	do(t, other, 1, appendOp, []byte("durable"))
	if err := other.Sync(ctx); err != nil {
		t.Fatal(err)
	}
	time.Sleep(100 * time.Millisecond) // after a sync, the engine syncs eagerly for a while
	must(must(r.Foreground().Submit(ctx, 3, appendOp, []byte("a"), optional)).Wait(ctx))
	readAll(t, r, 1)
	readAll(t, exposed, 3)
	held := c.Hold(outsider, 2)
	unanswered := must(r.Foreground().Submit(ctx, 3, appendOp, []byte("b"), optional))
	<-held
	r.OnDown(2)
	exposed.OnDown(2)

	blocked := must(exposed.Foreground().Submit(ctx, 2, appendOp, []byte("effect"), plain))
	if _, err := must(r.Foreground().Submit(ctx, 2, appendOp, []byte("c"), plain)).Wait(ctx); err != nil {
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
	c := newCluster(t, nil)
	c.Move(2, 1)
	r, ctx := c.Router(outsider), t.Context()
	submit := func() ids.Version {
		return must(must(r.Background().Submit(ctx, 1, appendOp, []byte("a"), optional)).Wait(ctx)).Version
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
	c := newCluster(t, nil)
	c.Move(2, 1)
	writer, bystander := c.Router(outsider), c.Router(8)
	do(t, writer, 1, appendOp, []byte("synced"))
	do(t, bystander, 2, appendOp, []byte("elsewhere"))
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
