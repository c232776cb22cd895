package router_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
)

// staleOp is an overwrite that the shard refuses with errs.Stale, if another author has written the byte.
func staleOp(off int64) []byte {
	op := contents.Write{Ino: filecluster.File, Off: off, AloneUntil: 1}
	return contents.WithAuthor(op.Encode(), ids.Author{Node: filecluster.Outsider})
}

// submitStale submits a staleOp, which an amendment gives a later timestamp if amends is set.
func submitStale(t *testing.T, r *router.Router, off int64, amends bool) *router.Call {
	var opts router.SubmitOptions
	opts.Amend = func(op []byte, at hlc.Timestamp) []byte {
		if !amends {
			return nil
		}
		_, amended := contents.ReplaceAloneUntil(op, at)
		return amended
	}
	return must(r.Foreground().Submit(t.Context(), 1, staleOp(off), []byte("w"), opts))
}

// RT17: an amended operation takes effect before the later ones, at any distance and in both formats. A refusal that
// stands cancels only what depends on it.
func TestAmendKeepsOrder(t *testing.T) {
	const ok, stale, canceled = errs.OK, errs.Stale, errs.Canceled
	for _, tc := range []struct {
		format      dataformat.Format
		amends      bool
		others      int // calls that do not depend on the refused one
		first, last errs.Kind
	}{
		{dataformat.Conditions, true, 1, ok, ok},
		{dataformat.Conditions, true, group.MaxAfter + 5, ok, ok},
		{dataformat.Conditions, false, 3, stale, canceled},
		{dataformat.Striping, true, 1, ok, ok},
		{dataformat.Striping, false, 1, stale, canceled},
	} {
		t.Run(fmt.Sprint(tc), func(t *testing.T) {
			inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
				r.UseFormat(tc.format)
				lane := r.Foreground()
				must(submitText(t, lane, 1, "a", plain).Wait(t.Context()))
				c.Hold(2, filecluster.Outsider)
				calls := []*router.Call{submitStale(t, r, 0, tc.amends)}
				want := []errs.Kind{tc.first}
				for range tc.others {
					calls = append(calls, submitText(t, lane, 1, "b", plain))
					want = append(want, ok)
				}
				calls = append(calls, submitText(t, lane, 1, "c", after(calls[0])))
				want = append(want, tc.last)
				synctest.Wait()
				c.Reconnect(filecluster.Outsider, 2)
				var latest hlc.Timestamp
				for i, call := range calls {
					result := must(call.Wait(t.Context()))
					if result.Kind != want[i] || result.Kind == ok && result.Timestamp <= latest {
						t.Fatalf("call %d has the result %v at %v, after %v", i, result.Kind, result.Timestamp, latest)
					}
					latest = max(latest, result.Timestamp)
				}
			})
		})
	}
}

// RT17: one refusal amends all calls in flight, so each is sent just twice.
func TestAmendTakesOneRound(t *testing.T) {
	inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
		const calls = 10
		r.UseFormat(dataformat.Conditions)
		must(submitText(t, r.Foreground(), 1, "0123456789", plain).Wait(t.Context()))
		c.Delay(filecluster.Outsider, 2, router.TickInterval)
		before := r.Requests()
		var last *router.Call
		for off := range int64(calls) {
			last = submitStale(t, r, off, true)
		}
		if kind := must(last.Wait(t.Context())).Kind; kind != errs.OK || r.Requests()-before != 2*calls {
			t.Errorf("the result is %v, after %d requests", kind, r.Requests()-before)
		}
	})
}

// An operation that no amendment helps fails in the end.
func TestAmendGivesUp(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *routertest.Cluster, r *router.Router) {
		must(submitText(t, r.Foreground(), 1, "a", plain).Wait(t.Context()))
		var tries atomic.Int32
		unchanged := router.SubmitOptions{Amend: func(op []byte, _ hlc.Timestamp) []byte {
			if tries.Add(1) > 100 {
				t.Error("the lane does not give up")
				return nil
			}
			return op
		}}
		call := must(r.Foreground().Submit(t.Context(), 1, staleOp(0), []byte("w"), unchanged))
		if kind := must(call.Wait(t.Context())).Kind; kind != errs.Stale {
			t.Errorf("the result is %v", kind)
		}
	})
}
