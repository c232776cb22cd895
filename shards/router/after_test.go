package router_test

import (
	"fmt"
	"testing"
	"testing/synctest"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
)

// refusedOp fails when its shard applies it.
var refusedOp = contents.Write{Ino: 2, Off: contents.MaxSize}.Encode()

func after(calls ...*router.Call) router.SubmitOptions { return router.SubmitOptions{After: calls} }

// RT16 GR11: a failure cancels exactly the operations that depend on it. That holds in both formats,
// in another group, at any distance, and if a new session repeats the operations.
func TestFailureCancelsDependents(t *testing.T) {
	for _, format := range []dataformat.Format{dataformat.Striping, dataformat.Conditions} {
		for _, distance := range []int{0, group.MaxAfter - 2, group.MaxAfter} {
			for _, lostLink := range [][2]ids.NodeID{{filecluster.Outsider, 2}, {2, filecluster.Outsider}} {
				inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
					r.UseFormat(format)
					lane := r.Foreground()
					must(submitText(t, lane, 1, "a", plain).Wait(t.Context()))
					c.Hold(lostLink[0], lostLink[1])
					good := submitText(t, lane, 1, "b", plain)
					bad := must(lane.Submit(t.Context(), 1, refusedOp, []byte("x"), after(good)))
					for range distance {
						submitText(t, lane, 1, "", plain)
					}
					follower := submitText(t, lane, 1, "x", after(good, bad))
					calls := []*router.Call{
						good, bad, follower, submitText(t, lane, 1, "x", after(follower)),
						submitText(t, lane, 1, "c", after(good)), submitText(t, lane, 2, "x", after(follower)),
					}
					synctest.Wait()
					c.Reconnect(filecluster.Outsider, 2)
					var got []errs.Kind
					for _, call := range calls {
						got = append(got, must(call.Wait(t.Context())).Kind)
					}
					want := []errs.Kind{errs.OK, errs.TooLarge, errs.Canceled, errs.Canceled, errs.OK, errs.Canceled}
					end := must(contents.DecodeOffset(must(submitText(t, lane, 1, "", plain).Wait(t.Context())).Body))
					if fmt.Sprint(got) != fmt.Sprint(want) || end != int64(len("abc")) {
						t.Errorf("format %d, distance %d: the results are %v, and the file has %d bytes", format, distance, got, end)
					}
				})
			}
		}
	}
}

// RT16: once the groups can check conditions, an operation does not wait for the result of its predecessor.
func TestConditionsKeepPipelining(t *testing.T) {
	for format, want := range map[dataformat.Format]uint64{dataformat.Striping: 1, dataformat.Conditions: 10} {
		inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
			r.UseFormat(format)
			last := submitText(t, r.Foreground(), 1, "a", plain)
			must(last.Wait(t.Context()))
			c.Hold(filecluster.Outsider, 2)
			before := r.Requests()
			for range 10 {
				last = submitText(t, r.Foreground(), 1, "b", after(last))
			}
			if sent := r.Requests() - before; sent != want {
				t.Errorf("format %d: %d operations are in flight, want %d", format, sent, want)
			}
		})
	}
}
