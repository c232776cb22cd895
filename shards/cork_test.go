package shards

import (
	"fmt"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// G18: a corked operation waits for Publish, Sync, or an operation that is not corked.
func TestCork(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	n.callers.cork.timer = time.AfterFunc(time.Hour, func() {})
	defer n.callers.cork.timer.Stop()
	for name, uncork := range map[string]func(){
		"Publish": n.Publish,
		"Submit":  func() { _, _, _ = n.trySubmit(ids.Namespace, create("plain"), nil, SubmitOptions{}) },
		"Sync":    func() { _, _ = n.SyncAsync() },
	} {
		n.Woken()
		var calls []*Call
		for i := range 2 * busyInFlight {
			call, _, err := n.trySubmit(ids.Namespace, create(fmt.Sprint(name, i)), nil, SubmitOptions{Corked: true})
			if err != nil {
				t.Fatal(err)
			}
			calls = append(calls, call)
		}
		if n.Woken() {
			t.Errorf("%s: a corked operation woke the event loop", name)
		}
		if uncork(); !n.Woken() {
			t.Errorf("%s did not wake the event loop", name)
		}
		for n.Step() {
		}
		for i, call := range calls {
			if !call.Ready() {
				t.Errorf("%s: operation %d is not done", name, i)
			}
		}
	}
}

// G18: the delay does not show in a corked operation's timestamp, so history has a write at the time
// at which it returned.
func TestCorkKeepsTime(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	n.callers.cork.timer = time.AfterFunc(time.Hour, func() {})
	defer n.callers.cork.timer.Stop()
	submitted := map[*Call]hlc.Timestamp{}
	for i := range 2 {
		*now += MaxCorkDelay / 2
		call, _, err := n.trySubmit(ids.Namespace, create(fmt.Sprint(i)), nil, SubmitOptions{Corked: true})
		if err != nil {
			t.Fatal(err)
		}
		submitted[call] = n.cfg.Physical()
	}
	*now += MaxCorkDelay / 2
	for n.Step() {
	}
	for call, want := range submitted {
		if got := call.result.Timestamp; got != want {
			t.Errorf("an operation from %v has the timestamp %v", want, got)
		}
	}
}

// G18: no completion would publish a call that later ones have overtaken while it was being built.
func TestCorkOvertaken(t *testing.T) {
	var c cork
	o, slow := &order{counter: 1}, &Call{counter: 1}
	o.calls.push(slow)
	for range busyInFlight {
		o.counter++
		o.calls.push(&Call{counter: o.counter})
	}
	if c.holdLocked(o, slow, 0) {
		t.Error("a call was corked behind those that wait for it")
	}
}

// G18: a corked operation is delivered even if nothing else happens.
func TestCorkExpires(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, 1, contents.Append{Ino: 7}.Encode(), []byte("first")) // waits for a view
	for i := range 3 {
		opts := SubmitOptions{Corked: true}
		call, _, err := c.members[0].node.trySubmit(ids.Namespace, create(fmt.Sprint(i)), nil, opts)
		if err != nil {
			t.Fatal(err)
		}
		<-call.Done()
	}
}
