package shards

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/shards/compare"
	"dfs/shards/internal/wire"
)

// submit creates a file through a node, and waits until that has applied the operation.
func (c *simCluster) submit(id ids.NodeID, name string) {
	c.t.Helper()
	r := c.replicas[id]
	before := r.order.last
	if _, retry, err := r.trySubmit(ids.Namespace, create(name), nil, SubmitOptions{}); retry != nil || err != nil {
		c.t.Fatal("submit failed:", err)
	}
	c.runUntil("an operation", func() bool { return r.order.last > before })
}

func (c *simCluster) compare(id ids.NodeID) (result compare.Result) {
	c.t.Helper()
	c.replicas[id].Comparer().CompareAsync(func(got compare.Result) { result = got })
	c.runUntil("a comparison", func() bool { return result.Members != nil })
	return result
}

// corrupt adds a row to the state of one replica.
func (c *simCluster) corrupt(id ids.NodeID) {
	r := c.replicas[id]
	tx := r.cfg.Index.Begin()
	tx.Writer(1, r.order.lastTime).PutUnversioned([]byte("stray"), []byte{byte(id)})
	if err := tx.Commit(); err != nil {
		c.t.Fatal(err)
	}
}

// awaitStateError waits until a replica has stopped because it differs, and removes its index.
func (c *simCluster) awaitStateError(id ids.NodeID) {
	c.t.Helper()
	r := c.replicas[id]
	c.runUntil("the replica to stop", func() bool { return r.Err() != nil })
	if !errors.As(r.Err(), new(*compare.StateError)) || r.cfg.Index.Err() == nil || r.Serving() {
		c.t.Fatalf("node %d stopped with %v, and its index reports %v", id, r.Err(), r.cfg.Index.Err())
	}
	r.cfg.Index = index.New(index.NewMem(), index.Config{})
}

// The replica that differs is found without a request, stops, and is named until it agrees again.
func TestCompareInBackground(t *testing.T) {
	for odd := ids.NodeID(1); odd <= 3; odd++ {
		c := newSimCluster(t, 3)
		c.start(1, 2, 3)
		c.awaitView(1, 2, 3)
		c.submit(1, "file")
		if got := c.compare(2); got.Differing != nil || len(got.Members) != 3 {
			t.Fatalf("healthy replicas: %+v", got)
		}
		c.corrupt(odd)
		c.awaitStateError(odd)
		named := func(id ids.NodeID, resolved bool) bool {
			m := c.replicas[id].StatusNow().Mismatches
			return len(m) == 1 && m[0].Node == odd && m[0].Resolved == resolved
		}
		others := remove([]ids.NodeID{1, 2, 3}, odd)
		c.awaitView(others...)
		if !named(others[0], false) || !named(others[1], false) {
			t.Errorf("node %d differs, and is not named", odd)
		}
		c.start(odd)
		c.runUntil("the mismatch to be resolved", func() bool { return named(1, true) && named(2, true) && named(3, true) })
	}
}

// Members that apply a stream of operations in different batches still compare the same version.
func TestCompareUnderLoad(t *testing.T) {
	c := newSimCluster(t, 3)
	c.start(1, 2, 3)
	c.awaitView(1, 2, 3)
	var results []compare.Result
	for id := range ids.NodeID(3) {
		c.replicas[id+1].Comparer().CompareAsync(func(got compare.Result) { results = append(results, got) })
	}
	files := 0
	c.runUntil("the comparisons", func() bool {
		for range 5 {
			files++
			_, _, err := c.replicas[ids.NodeID(1+files%2)].trySubmit(ids.Namespace, create(fmt.Sprint(files)), nil,
				SubmitOptions{})
			if err != nil {
				t.Fatal(err)
			}
		}
		return len(results) == 3
	})
	for _, got := range results {
		if got.Version == 0 || got.Differing != nil {
			t.Errorf("got %+v", got)
		}
	}
}

// Two replicas cannot outvote each other, so both replay their logs. They do so only once.
func TestCompareWithoutMajority(t *testing.T) {
	c := newSimCluster(t, 2)
	c.start(1, 2)
	c.awaitView(1, 2)
	c.submit(1, "file")
	c.corrupt(2)
	if got := c.compare(1); !slices.Equal(got.Differing, []ids.NodeID{1, 2}) {
		t.Fatalf("got %+v", got)
	}
	c.awaitStateError(1)
	c.awaitStateError(2)
	c.start(1, 2)
	c.awaitView(1, 2)
	c.corrupt(2) // as a state machine would that is not deterministic
	if got := c.compare(1); len(got.Differing) != 2 {
		t.Fatalf("got %+v", got)
	}
	c.awaitView(1, 2)
	if err := receive(c.replicas[1].Node, 2, wire.StateReq{ID: 1}); err != nil || c.replicas[1].stateSender.Sending() {
		t.Errorf("a replica that is in doubt sends its state: %v", err)
	}
}

// A replica that is outvoted although it has just replayed its log asks for another log.
func TestCompareAfterReplay(t *testing.T) {
	c := newSimCluster(t, 3)
	c.start(1, 2, 3)
	c.awaitView(1, 2, 3)
	c.submit(3, "file")
	for _, replayed := range []bool{false, true} {
		c.corrupt(3)
		c.awaitStateError(3)
		if got := c.replicas[3].Err().(*compare.StateError).Replayed; got != replayed {
			t.Errorf("Replayed = %v, want %v", got, replayed)
		}
		c.start(3)
	}
}
