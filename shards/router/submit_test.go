package router_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
)

// inBubble runs a test in virtual time. synctest.Wait then shows that a call is blocked, not just slow.
func inBubble(t *testing.T, test func(t *testing.T, c *routertest.Cluster, r *router.Router)) {
	synctest.Test(t, func(t *testing.T) {
		c := routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: 3, Groups: 3, Router: router.Config{Query: filecluster.ReadFile, Timeout: timeout},
		})
		c.Move(2, 1)
		c.Move(3, 2)
		r := c.Router(filecluster.Outsider)
		for sub := range ids.Subgroup(3) { // opens the sessions
			if err := r.Sync(t.Context(), sub); err != nil {
				t.Fatal(err)
			}
		}
		test(t, c, r)
	})
}

// timeout is the Config.Timeout of inBubble.
const timeout = 5 * time.Second

func submitText(t *testing.T, l *router.Lane, sub ids.Subgroup, text string, opts router.SubmitOptions) *router.Call {
	return must(l.Submit(t.Context(), sub, filecluster.AppendOp, []byte(text), opts))
}

// Submit refuses what a gateway would not accept. The lane would otherwise repeat the request forever,
// and hold up all later operations.
func TestSubmitRefusesInvalidOperations(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *routertest.Cluster, r *router.Router) {
		for name, c := range map[string]struct {
			sub      ids.Subgroup
			op, data []byte
			opts     router.SubmitOptions
			want     errs.Kind
		}{
			"unknown subgroup": {4, filecluster.AppendOp, nil, plain, errs.Invalid},
			"no operation":     {1, nil, nil, plain, errs.Invalid},
			"namespace data":   {0, filecluster.AppendOp, []byte("x"), plain, errs.Invalid},
			"too much data":    {1, filecluster.AppendOp, make([]byte, shards.MaxData+1), plain, errs.TooLarge},
		} {
			_, err := r.Foreground().Submit(t.Context(), c.sub, c.op, c.data, c.opts)
			if errs.KindOf(err) != c.want {
				t.Errorf("%s: %v, want %v", name, err, c.want)
			}
		}
	})
}

// Submit copies the data. A mount reuses the buffer of a request at once, and a repetition after a
// failover would otherwise write the bytes of another request.
func TestRepetitionHasTheOriginalData(t *testing.T) {
	inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
		c.Hold(filecluster.Outsider, 2)
		buffer := []byte("mine")
		call := must(r.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, buffer, plain))
		copy(buffer, "next")
		c.Reconnect(filecluster.Outsider, 2)
		must(call.Wait(t.Context()))
		if got := filecluster.ReadAll(t, r, 1); got != "mine" {
			t.Errorf("the file has %q", got)
		}
	})
}

// A Submit that fails has queued nothing. The caller may try again, and would otherwise append twice.
func TestFailedSubmitHasNoEffect(t *testing.T) {
	inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
		c.Disconnect(filecluster.Outsider, 2)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, busy := r.Foreground().Submit(ctx, 1, filecluster.AppendOp, []byte("a"), corked)
		_, interrupted := r.Foreground().Submit(ctx, 1, filecluster.AppendOp, []byte("b"), plain)
		if errs.KindOf(busy) != errs.Busy || errs.KindOf(interrupted) != errs.Interrupted {
			t.Errorf("with NoWait: %v; with a deadline: %v", busy, interrupted)
		}
		c.Reconnect(filecluster.Outsider, 2)
		filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("c"))
		if got := filecluster.ReadAll(t, r, 1); got != "c" || !r.IsSettled(1) {
			t.Errorf("the file has %q; settled: %v", got, r.IsSettled(1))
		}
	})
}

// A lane holds a bounded amount of data. A writer would otherwise fill the memory while a gateway is silent.
func TestLaneIsBounded(t *testing.T) {
	inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
		c.Hold(filecluster.Outsider, 2)
		data := make([]byte, 1<<20)
		for range 16 {
			_, err := r.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, data, corked)
			if errs.KindOf(err) == errs.Busy {
				return
			}
		}
		t.Error("the lane has taken 16 MiB")
	})
}

// RT1: an operation waits for the earlier operations of its lane, also in other groups, but not for
// those of other lanes. A mount that is writing to a silent group must still answer recalls, or its
// leases would be revoked.
func TestOnlyTheSameLaneWaits(t *testing.T) {
	inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
		c.Hold(filecluster.Outsider, 2)
		submitText(t, r.Foreground(), 1, "stuck", plain)
		submitText(t, r.Foreground(), 2, "same lane", plain)
		submitText(t, r.Leases(), 2, "other lane", optional)
		time.Sleep(time.Second)
		if got := filecluster.ReadAll(t, c.Router(3), 2); got != "other lane" {
			t.Errorf("the file has %q", got)
		}
	})
}

// A deferred operation outlasts Config.Timeout. Its system call has returned, so giving up would
// lose a change that a program has seen succeed.
func TestDeferredOperationOutlastsTimeout(t *testing.T) {
	inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
		c.Hold(filecluster.Outsider, 2)
		deferred := submitText(t, r.Foreground(), 1, "a", router.SubmitOptions{Deferred: true})
		direct := submitText(t, r.Foreground(), 1, "b", plain)
		c.Disconnect(filecluster.Outsider, 2)
		if _, err := direct.Wait(t.Context()); errs.KindOf(err) != errs.IO {
			t.Errorf("the direct operation: %v", err)
		}
		c.Reconnect(filecluster.Outsider, 2)
		if _, err := deferred.Wait(t.Context()); err != nil {
			t.Errorf("the deferred operation: %v", err)
		}
	})
}

// Call.Sync makes an operation of a side lane durable, and tells whether a crash has undone it.
func TestSyncOfSideLane(t *testing.T) {
	inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
		write := func(text string) *router.Call {
			time.Sleep(time.Second) // an engine syncs by itself for a moment after a Sync
			call := submitText(t, r.SideLane(2), 2, text, router.SubmitOptions{Optional: true})
			must(call.Wait(t.Context()))
			return call
		}
		if err := write("synced").Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		undone := write("undone")
		c.PowerCycle(2)
		c.PowerCycle(3)
		if got := filecluster.ReadAll(t, c.Router(1), 2); got != "synced" {
			t.Errorf("after a power cut, the file has %q", got)
		}
		if err := undone.Sync(t.Context()); errs.KindOf(err) != errs.Fenced || r.Err() != nil {
			t.Errorf("the sync of a lost operation returns %v, and the router has the error %v", err, r.Err())
		}
	})
}

// RT8: a subgroup is not settled while the result of a write is on its way. Other mounts can see the
// write by then, so a read from the cache would go back in time.
func TestUnansweredWriteUnsettles(t *testing.T) {
	inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
		c.Hold(2, filecluster.Outsider)
		call := submitText(t, r.Foreground(), 1, "a", plain)
		synctest.Wait()
		if r.IsSettled(1) || !r.IsSettled(2) {
			t.Errorf("settled: the written shard %v, another shard %v", r.IsSettled(1), r.IsSettled(2))
		}
		c.Reconnect(2, filecluster.Outsider)
		must(call.Wait(t.Context()))
		if !r.IsSettled(1) {
			t.Error("the shard is not settled after the result")
		}
	})
}

// A checkpoint holds only once the writes are durable, not when they are answered. A mount would
// otherwise forget writes that a power cut can still undo, and could not report their loss.
func TestCheckpointAwaitsDurability(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *routertest.Cluster, r *router.Router) {
		time.Sleep(time.Second) // an engine syncs by itself for a moment after a Sync
		filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("a"))
		isDurable := r.Checkpoint()
		if isDurable() {
			t.Error("the checkpoint holds before any sync")
		}
		if err := r.Sync(t.Context()); err != nil || !isDurable() {
			t.Errorf("the checkpoint does not hold after Sync: %v", err)
		}
	})
}

// RT9: the handler of CallNode ends when its caller gives up or the link breaks. A handler may wait for
// an event that never comes, and would otherwise stay forever.
func TestAbandonedHandlerEnds(t *testing.T) {
	inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
		handlers := make(chan context.Context)
		c.Router(2).HandleNode(func(ctx context.Context, _ []byte) ([]byte, error) {
			handlers <- ctx
			<-ctx.Done()
			return nil, ctx.Err()
		})
		ctx, giveUp := context.WithCancel(t.Context())
		go r.CallNode(ctx, 2, nil)
		first := <-handlers
		go r.CallNode(t.Context(), 2, nil)
		second := <-handlers
		giveUp()
		synctest.Wait()
		if first.Err() == nil || second.Err() != nil {
			t.Errorf("after the first caller has given up: %v and %v", first.Err(), second.Err())
		}
		c.Disconnect(filecluster.Outsider, 2)
		if second.Err() == nil {
			t.Error("a handler outlives its link")
		}
	})
}

// RT2, RT5: a version of a later view does not hide the loss of a version that a CallNode has brought,
// whichever of the two the router learns first. Without a loss, the router continues.
func TestAdoptedVersionOfEarlierView(t *testing.T) {
	for _, test := range []struct{ late, lost bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
		inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
			const before, after = 7, 8 // the nodes that write before and after the crash
			write := func(node ids.NodeID) {
				must(0, c.Router(node).Sync(t.Context(), 1))
				c.Calm(2)
				must(submitText(t, c.Router(node).Programs(), 1, "cause", plain).Wait(t.Context()))
			}
			tell := func(node ids.NodeID) {
				go c.Router(node).CallNode(t.Context(), filecluster.Outsider, nil)
				synctest.Wait()
			}
			write(before)
			if !test.late {
				tell(before)
			}
			c.Disconnect(before, 2)
			c.Disconnect(filecluster.Outsider, 2)
			if test.lost {
				c.LoseTail(2)
			} else {
				c.Calm(2)
				c.PowerCycle(2)
			}
			write(after)
			tell(after)
			c.Reconnect(filecluster.Outsider, 2)
			if test.late {
				must(0, r.Sync(t.Context(), 1))
				tell(before)
			}
			effect, err := r.Programs().Submit(t.Context(), 2, filecluster.AppendOp, []byte("effect"), plain)
			if err == nil {
				_, err = effect.Wait(t.Context())
			}
			if test.lost && errs.KindOf(err) != errs.Fenced || !test.lost && err != nil {
				t.Errorf("%+v: the effect has the error %v", test, err)
			}
		})
	}
}

// RT2: a reply carries the callee's own write, although the call has brought a version of a later view.
func TestReplyCarriesVersionOfEarlierView(t *testing.T) {
	for _, lost := range []bool{false, true} {
		inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
			const callee = 7
			write := func(r *router.Router) {
				must(0, r.Sync(t.Context(), 1))
				c.Calm(2)
				must(submitText(t, r.Programs(), 1, "cause", plain).Wait(t.Context()))
			}
			write(c.Router(callee))
			c.Disconnect(callee, 2)
			if lost {
				c.LoseTail(2)
			} else {
				c.Calm(2)
				c.PowerCycle(2)
			}
			write(r)
			_, _ = r.CallNode(t.Context(), callee, nil) // a refusal carries dependencies too
			effect, err := r.Programs().Submit(t.Context(), 2, filecluster.AppendOp, []byte("effect"), plain)
			if err == nil {
				_, err = effect.Wait(t.Context())
			}
			if lost && errs.KindOf(err) != errs.Fenced || !lost && err != nil {
				t.Errorf("lost %v: the effect has the error %v", lost, err)
			}
		})
	}
}

func TestFencedRouterCallsNobody(t *testing.T) {
	inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
		c.Router(2).HandleNode(func(context.Context, []byte) ([]byte, error) {
			t.Error("the call has arrived")
			return nil, nil
		})
		r.Abandon(errs.IO)
		_, err := r.CallNode(t.Context(), 2, nil)
		if errs.KindOf(err) != errs.Fenced {
			t.Errorf("the call has the error %v", err)
		}
		synctest.Wait()
	})
}
