package rpc

import (
	"slices"
	"testing"
)

// A reply reaches its own caller, and only once, in whatever order the replies come.
func TestRepliesAreMatchedOnce(t *testing.T) {
	var c Calls[string]
	c.Begin("first")
	second := c.Begin("second")
	c.Begin("third")
	if waiter, ok := c.Finish(second); !ok || waiter != "second" {
		t.Errorf("the reply goes to %q, %v", waiter, ok)
	}
	if _, ok := c.Finish(second); ok {
		t.Error("a repeated reply is matched")
	}
	if left := c.Reset(); !slices.Equal(left, []string{"first", "third"}) {
		t.Errorf("the end of the link fails %q", left)
	}
}

// A reply from before a link broke does not answer a call on the next link.
func TestLateReplyIsIgnored(t *testing.T) {
	var c Calls[string]
	old := c.Begin("old")
	c.Reset()
	c.Begin("new")
	if waiter, ok := c.Finish(old); ok {
		t.Errorf("the late reply goes to %q", waiter)
	}
}

// A cancellation reaches exactly one handler, so an ID stays taken until its call is answered.
func TestCancelReachesOneHandler(t *testing.T) {
	var c Calls[None]
	first, _ := c.Accept(t.Context(), 1)
	second, _ := c.Accept(t.Context(), 2)
	c.Cancel(1)
	c.Cancel(3)
	if first.Context.Err() == nil || second.Context.Err() != nil {
		t.Errorf("the contexts have the errors %v and %v", first.Context.Err(), second.Context.Err())
	}
	if _, ok := c.Accept(t.Context(), 1); ok {
		t.Error("two calls have one ID")
	}
	if !c.Answer(first) || c.IsServing(1) {
		t.Error("the canceled call cannot be answered, or is not forgotten")
	}
}

// A handler that outlives its link does not answer the call of a restarted peer that has the same ID.
func TestLateHandlerIsIgnored(t *testing.T) {
	var c Calls[None]
	old, _ := c.Accept(t.Context(), 1)
	c.Reset()
	if old.Context.Err() == nil {
		t.Error("the handler goes on without a link")
	}
	current, ok := c.Accept(t.Context(), 1)
	if !ok || c.Answer(old) {
		t.Fatal("the old call is still in progress")
	}
	if current.Context.Err() != nil || !c.Answer(current) {
		t.Error("the old handler has ended the new call")
	}
}

// Each Submit of a program is an outgoing call.
func TestOutgoingCallAllocatesNothing(t *testing.T) {
	var c Calls[int]
	if n := testing.AllocsPerRun(100, func() { c.Finish(c.Begin(7)) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
