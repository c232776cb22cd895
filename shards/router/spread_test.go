package router_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/gateway"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
)

// A spreadCluster has a group that nodes 1 and 2 serve. Each of their queries takes queryTime.
type spreadCluster struct {
	*routertest.Cluster
	t               *testing.T
	r               *router.Router
	gateway, helper ids.NodeID
	served          [3]atomic.Int32 // queries, by node
	broken          [3]atomic.Bool  // the node's queries fail
}

const queryTime = 10 * time.Millisecond

var spreadText = strings.Repeat("spread", 1000)

// inSpreadCluster runs a test in virtual time, once the router has a helper.
func inSpreadCluster(t *testing.T, test func(t *testing.T, c *spreadCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &spreadCluster{t: t}
		c.Cluster = routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: 3, Groups: 1, AdjustRouter: func(cfg *router.Config) {
				cfg.Query = func(r index.Reader, read gateway.ReadData, request, p []byte) (int, error) {
					c.served[cfg.Self].Add(1)
					time.Sleep(queryTime)
					if c.broken[cfg.Self].Load() {
						return 0, errs.IO
					}
					return filecluster.ReadFile(r, read, request, p)
				}
			},
		})
		c.AddGateway(1, 2)
		c.r = c.Router(filecluster.Outsider)
		filecluster.Do(t, c.r, 1, filecluster.AppendOp, []byte(spreadText))
		c.finish(c.start(1))
		c.gateway, c.helper = 1, 2
		if c.served[1].Load() == 0 {
			c.gateway, c.helper = 2, 1
		}
		c.finish(c.start(2))
		c.counts()
		test(t, c)
	})
}

// start begins n large queries at once.
func (c *spreadCluster) start(n int) (results []chan string) {
	for range n {
		result := make(chan string, 1)
		results = append(results, result)
		go func() {
			result <- filecluster.ContentsOf(c.t, c.r, c.r.Applied(index.NewScope(c.t.Context()), 1), filecluster.File)
		}()
		synctest.Wait()
	}
	return results
}

func (c *spreadCluster) finish(results []chan string) {
	c.t.Helper()
	for _, result := range results {
		if <-result != spreadText {
			c.t.Error("a query has returned wrong bytes")
		}
	}
}

// counts returns the queries of the gateway and of the helper since the last call.
func (c *spreadCluster) counts() [2]int32 {
	return [2]int32{c.served[c.gateway].Swap(0), c.served[c.helper].Swap(0)}
}

func (c *spreadCluster) expect(what string, gateway, helper int32) {
	c.t.Helper()
	if got := c.counts(); got != [2]int32{gateway, helper} {
		c.t.Errorf("%s: the gateway has served %d queries and the helper %d, want %d and %d",
			what, got[0], got[1], gateway, helper)
	}
}

// RT15: concurrent large queries are spread. The others take one request, to the gateway.
func TestQueriesAreSpread(t *testing.T) {
	inSpreadCluster(t, func(t *testing.T, c *spreadCluster) {
		c.finish(c.start(6))
		c.expect("six at once", 3, 3)

		before := c.r.Requests()
		c.finish(c.start(1))
		busy := c.start(1)
		must(c.r.Query(t.Context(), c.r.Applied(index.NewScope(t.Context()), 1), []byte{byte(filecluster.File)}, make([]byte, 4096)))
		c.finish(busy)
		c.expect("alone, or small", 3, 0)
		if n := c.r.Requests() - before; n != 3 {
			t.Errorf("three queries have taken %d requests", n)
		}

		time.Sleep(time.Minute)
		c.finish(c.start(2))
		c.expect("after a pause, which ends the helper's session", 2, 0)
	})
}

// RT15: the result of a helper counts only when the gateway has caught up with the helper.
func TestGatewayConfirmsHelper(t *testing.T) {
	inSpreadCluster(t, func(t *testing.T, c *spreadCluster) {
		c.Hold(filecluster.Outsider, c.gateway)
		results := c.start(2)
		time.Sleep(2 * queryTime)
		c.expect("with a silent gateway", 0, 1)
		if len(results[1]) > 0 {
			t.Error("the query has returned")
		}
		c.Reconnect(filecluster.Outsider, c.gateway) // the helper becomes the gateway
		c.finish(results)
	})
}

// RT15: an immutable query takes one request at a helper. The gateway repeats it if the helper lacks the bytes.
func TestImmutableQueryNeedsNoBarrier(t *testing.T) {
	inSpreadCluster(t, func(t *testing.T, c *spreadCluster) {
		requestsOfQuery := func() uint64 {
			busy := c.start(1)
			defer c.finish(busy)
			before := c.r.Requests()
			p := make([]byte, 1<<20)
			n := must(c.r.QueryImmutable(index.NewScope(t.Context()), 1, []byte{byte(filecluster.File)}, p))
			if string(p[:n]) != spreadText {
				t.Error("the query has returned wrong bytes")
			}
			return c.r.Requests() - before
		}
		if n := requestsOfQuery(); n != 1 {
			t.Errorf("the query has taken %d requests", n)
		}
		c.expect("beside another query", 1, 1)
		c.broken[c.helper].Store(true)
		requestsOfQuery()
		c.expect("with a helper that fails", 2, 1)
	})
}

// The gateway takes over the queries of a helper that fails.
func TestHelperFails(t *testing.T) {
	inSpreadCluster(t, func(t *testing.T, c *spreadCluster) {
		c.broken[c.helper].Store(true)
		c.finish(c.start(2))
		c.expect("after an error", 2, 1)

		c.Hold(c.helper, filecluster.Outsider)
		results := c.start(2)
		c.Disconnect(c.helper, filecluster.Outsider)
		c.finish(results)
		c.expect("after the loss of the link", 2, 0)
	})
}

// If the helper's node becomes the gateway, the new session replaces that of the helper. The helper's
// queries must not wait for the old session.
func TestHelperBecomesGateway(t *testing.T) {
	inSpreadCluster(t, func(t *testing.T, c *spreadCluster) {
		results := c.start(2)
		c.expect("at first", 1, 1)
		c.Disconnect(c.gateway, filecluster.Outsider)
		time.Sleep(time.Minute)
		for _, result := range results {
			if len(result) == 0 {
				t.Fatal("a query hangs")
			}
		}
		c.finish(results)
	})
}

// Callers that give up do not make requests pile up at a silent helper. The gateway would otherwise end
// the link for exceeding its limits.
func TestSilentHelperIsSpared(t *testing.T) {
	inSpreadCluster(t, func(t *testing.T, c *spreadCluster) {
		c.Hold(filecluster.Outsider, c.helper)
		abandoned := 0
		for range 40 {
			busy := c.start(1)
			ctx, cancel := context.WithTimeout(t.Context(), 2*queryTime)
			_, err := c.r.Query(ctx, c.r.Applied(index.NewScope(ctx), 1), []byte{byte(filecluster.File)}, make([]byte, 1<<20))
			cancel()
			if err != nil {
				abandoned++
			}
			c.finish(busy)
		}
		if abandoned == 0 || abandoned > 20 {
			t.Errorf("%d of 40 queries went to the silent helper", abandoned)
		}
	})
}
