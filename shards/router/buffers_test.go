package router_test

import (
	"bytes"
	"errors"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
)

// allocatedBy returns about how many bytes routers and buffers allocate during work. The log of a
// test is in memory, so the totals of the process would not do.
func allocatedBy(work func()) int64 {
	total := func() (sum int64) {
		runtime.GC() // publishes the profile
		n, _ := runtime.MemProfile(nil, true)
		records := make([]runtime.MemProfileRecord, 2*n+100)
		n, _ = runtime.MemProfile(records, true)
		for _, record := range records[:n] {
			frames := runtime.CallersFrames(record.Stack())
			frame, more := frames.Next()
			for more && !strings.HasPrefix(frame.Function, "dfs/") {
				frame, more = frames.Next()
			}
			if pkg, _, _ := strings.Cut(frame.Function, "."); pkg == "dfs/shards/router" || pkg == "dfs/internal/leaf/buffers" {
				sum += record.AllocBytes
			}
		}
		return sum
	}
	defer func(rate int) { runtime.MemProfileRate = rate }(runtime.MemProfileRate)
	runtime.MemProfileRate = 16 << 10
	before := total()
	work()
	return total() - before
}

// A stream of writes or reads reuses its buffers at both ends. One buffer that is not recycled would
// cost as many bytes as the stream has. With the race detector, pools drop a quarter of the buffers at each end.
func TestStreamsRecycleBuffers(t *testing.T) {
	const size, count = 128 << 10, 256
	r := filecluster.New(t, nil).Router(filecluster.Outsider)
	data := make([]byte, size)
	for name, step := range map[string]func(){
		"write": func() {
			must(must(r.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, data, plain)).Wait(t.Context()))
		},
		"read": func() {
			must(r.Query(t.Context(), r.Applied(index.NewScope(t.Context()), 1), []byte{byte(filecluster.File)}, data))
		},
	} {
		filecluster.Do(t, r, 1, filecluster.AppendOp, data)
		allocated := allocatedBy(func() {
			for range count {
				step()
			}
		})
		if ratio := float64(allocated) / (size * count); ratio > 0.85 {
			t.Errorf("a %s allocates %.2f bytes for each byte", name, ratio)
		}
	}
}

// A lane without room refuses an operation before it copies the data.
func TestFullLaneCopiesNothing(t *testing.T) {
	inBubble(t, func(t *testing.T, c *routertest.Cluster, r *router.Router) {
		c.Hold(filecluster.Outsider, 2)
		data := make([]byte, 1<<20)
		refused := func() bool {
			_, err := r.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, data, corked)
			return errors.Is(err, errs.Busy)
		}
		for !refused() {
		}
		if n := testing.AllocsPerRun(10, func() { refused() }); n > 0 {
			t.Errorf("a refusal makes %v allocations", n)
		}
	})
}

// A link that has stalled still has a request when the call times out, when the request is sent again with another
// head, and when the lane releases the data. The link's message must not change, because it may yet arrive.
func TestStalledLinkKeepsItsMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		text := strings.Repeat("stalled ", 20_000)
		var stalled atomic.Pointer[buffers.Ref]
		var sent []byte
		c := routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: 3, Groups: 1, Router: router.Config{Query: filecluster.ReadFile, Timeout: timeout},
			AdjustRouter: func(cfg *router.Config) {
				send := cfg.Send
				cfg.Send = func(to ids.NodeID, msg *buffers.Ref) {
					if len(msg.Bytes()) > len(text) && stalled.CompareAndSwap(nil, msg) {
						sent = bytes.Clone(msg.Bytes())
						return
					}
					send(to, msg)
				}
			},
		})
		r := c.Router(filecluster.Outsider)
		call := submitText(t, r.Foreground(), 1, text, plain)
		c.Disconnect(filecluster.Outsider, 1)
		if _, err := call.Wait(t.Context()); errs.KindOf(err) != errs.IO {
			t.Fatalf("the call ended with %v, want a timeout", err)
		}
		c.Reconnect(filecluster.Outsider, 1)
		time.Sleep(time.Second)
		next := strings.ToUpper(text)
		filecluster.Do(t, r, 1, filecluster.AppendOp, []byte(next))
		if filecluster.ReadAll(t, r, 1) != text+next {
			t.Error("the file has wrong bytes")
		}
		if !bytes.Equal(stalled.Load().Bytes(), sent) {
			t.Error("the message of the stalled link has changed")
		}
	})
}

// A session whose ring is full keeps the data of its backlog, on a member and at a gateway.
func TestBacklogKeepsItsData(t *testing.T) {
	for _, node := range []ids.NodeID{1, filecluster.Outsider} {
		synctest.Test(t, func(t *testing.T) {
			c := routertest.New(t, routertest.Config{
				App: fsmachine.Machine{}, Shards: 3, Groups: 1, RingBytes: 512 << 10, Router: router.Config{Query: filecluster.ReadFile},
			})
			r := c.Router(node)
			want := "first"
			filecluster.Do(t, r, 1, filecluster.AppendOp, []byte(want))
			resume := make(chan struct{})
			c.Replica(1).SetObserver(&group.Observer{ // stops the engine
				Applied:      func(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) { <-resume },
				Acknowledged: func(ids.Subgroup, []byte) {},
			})
			submitText(t, c.Router(filecluster.Outsider+1).Foreground(), 2, "other", plain)
			synctest.Wait()
			var last *router.Call
			for i := range 24 {
				text := strings.Repeat(string(rune('a'+i)), 80<<10)
				last = submitText(t, r.Foreground(), 1, text, plain)
				want += text
			}
			synctest.Wait()
			close(resume)
			must(last.Wait(t.Context()))
			if filecluster.ReadAll(t, r, 1) != want {
				t.Errorf("node %d has written wrong bytes", node)
			}
		})
	}
}
