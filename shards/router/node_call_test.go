package router_test

import (
	"context"
	"sync/atomic"
	"testing"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/shards/router/routertest"
	"dfs/shards/wire"
)

// RT9: a call whose response is lost fails, and is not repeated.
func TestCallNode(t *testing.T) {
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 1, Groups: 1})
	caller, callee := c.Router(1), c.Router(2)
	call := func(size int) errs.Kind {
		_, err := caller.CallNode(t.Context(), 2, make([]byte, size))
		return errs.KindOf(err)
	}
	if kind := call(0); kind != errs.NotSupported {
		t.Errorf("without a handler: %v", kind)
	}
	var runs atomic.Int32
	callee.HandleNode(func(_ context.Context, request []byte) ([]byte, error) {
		runs.Add(1)
		return append(request, 0), nil
	})
	held, failed := c.Hold(2, 1), make(chan errs.Kind)
	go func() { failed <- call(0) }()
	<-held
	c.Reconnect(1, 2)
	if kind := <-failed; kind != errs.Moved {
		t.Errorf("when the link breaks: %v", kind)
	}
	if kind := call(wire.MaxResponse - 1); kind != errs.OK || runs.Load() != 2 {
		t.Errorf("on the next link: %v, and the handler has run %d times", kind, runs.Load())
	}
	response, request := call(wire.MaxResponse), call(wire.MaxResponse+1)
	if response != errs.TooLarge || request != response {
		t.Errorf("a large response yields %v, and a large request %v", response, request)
	}
}
