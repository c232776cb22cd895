package upgrade

import (
	"context"
	"log/slog"
	"reflect"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/registry"
	"dfs/views"
)

const first = dataformat.First

func buildUpTo(newest dataformat.Format) dataformat.Build {
	return dataformat.Build{Release: "r", Formats: dataformat.Range{Oldest: first, Newest: newest}}
}

// ready returns three nodes in the first format, which all support three more.
func ready() (*State, Cluster) {
	s := new(State)
	c := Cluster{Nodes: []views.Member{{Node: 1, Incarnation: 7}, {Node: 2, Incarnation: 7}, {Node: 3, Incarnation: 7}}}
	for _, m := range c.Nodes {
		s.report(m.Node, Record{Incarnation: 7, Build: buildUpTo(first + 3), Promised: first}, c)
	}
	return s, c
}

// UP3.
func TestBegin(t *testing.T) {
	client := func(state string, newest dataformat.Format) func(*Record, *Cluster) {
		return func(_ *Record, c *Cluster) {
			c.Clients = []control.ClientVersion{{Number: 4, State: state, Build: buildUpTo(newest)}}
		}
	}
	for _, test := range []struct {
		change func(third *Record, c *Cluster)
		want   string // in the error
	}{
		{func(*Record, *Cluster) {}, ""},
		{func(_ *Record, c *Cluster) { c.Nodes[2].Incarnation = 0 }, "node 3 is down"},
		{func(_ *Record, c *Cluster) { c.Nodes[2].Incarnation++ }, "node 3 is starting"},
		{func(_ *Record, c *Cluster) { c.Nodes = append(c.Nodes, views.Member{Node: 4}) }, "node 4 is down"},
		{func(r *Record, _ *Cluster) { r.Build = buildUpTo(first + 2) }, "node 3 runs dfs r"},
		{func(r *Record, _ *Cluster) { r.Installed.Build = buildUpTo(first) }, "node 3 would run"},
		{func(r *Record, _ *Cluster) { r.Installed.Problem = "no" }, "node 3 has an installed binary"},
		{client(control.ClientMounted, first+1), ""},
		{client(control.ClientMounted, first), "dfs client revoke 4"},
		{client(control.ClientProgram, first), "dfs client revoke 4"},
		{client(control.ClientUnmounted, first), ""},
	} {
		s, c := ready()
		r := s.Nodes[3]
		test.change(&r, &c)
		s.Nodes[3] = r
		err := s.begin(c)
		switch {
		case test.want == "" && (err != nil || s.Target != first+3 || s.Active != first):
			t.Errorf("got %v, and the state %+v", err, s)
		case test.want != "" && (errs.KindOf(err) != errs.Busy || !strings.Contains(err.Error(), test.want) || s.Target != first):
			t.Errorf("got %v and the target %d, want %q", err, s.Target, test.want)
		}
	}
}

// UP1, UP4.
func TestActivation(t *testing.T) {
	s, c := ready()
	promise := func(node ids.NodeID, f, want dataformat.Format) {
		t.Helper()
		s.report(node, Record{Incarnation: 7, Build: buildUpTo(first + 3), Promised: f}, c)
		if s.Active != want {
			t.Errorf("after the promise of node %d, format %d is active; want %d", node, s.Active, want)
		}
	}
	promise(1, first+1, first) // as after a forced recovery: nobody has begun, but the others must follow
	promise(2, first+1, first)
	c.Nodes = append(c.Nodes[:2], views.Member{Node: 4}) // node 3 is removed, and node 4 admitted
	promise(2, first+1, first)
	promise(4, first+1, first+1)
	c.Nodes = append(c.Nodes, views.Member{Node: 5})
	promise(5, first, first+1)
	if _, stays := s.Nodes[3]; stays {
		t.Error("the removed node still has a record")
	}
}

// A testNode has an identity on a disk that may be full.
type testNode struct {
	*Finalizer
	mu               sync.Mutex
	promised, active dataformat.Format
	full             bool
}

func (n *testNode) Promised() dataformat.Format {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.promised
}

func (n *testNode) Promise(f dataformat.Format) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.full {
		return errs.NoSpace
	}
	n.promised = f
	return nil
}

func (n *testNode) activate(f dataformat.Format) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.active = f
}

// UP1, UP2: a finalization waits for a node that cannot write its identity, and ends without the command.
func TestFinalizeWaitsForPromise(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var store registry.Memory
		_, c := ready()
		var nodes []*testNode
		for _, m := range c.Nodes {
			n := &testNode{promised: first, full: m.Node == 3}
			client := store.NewClient()
			n.Finalizer = New(Config{
				Self: m, Build: buildUpTo(first + 1), Identity: n, Registry: client, Logger: slog.New(slog.DiscardHandler),
				Cluster: func() Cluster { return c }, Activate: n.activate, Serving: func() bool { return true },
				Installed: func(context.Context) control.Installed { return control.Installed{} },
			})
			go client.Run(t.Context())
			go n.Run(t.Context())
			nodes = append(nodes, n)
		}
		expect := func(want ...dataformat.Format) {
			t.Helper()
			synctest.Wait()
			var got []dataformat.Format
			for _, n := range nodes {
				n.mu.Lock()
				got = append(got, n.promised-first, n.active-first)
				n.mu.Unlock()
			}
			if !reflect.DeepEqual(got, want) {
				t.Fatalf("the nodes have promised and use %v, want %v", got, want)
			}
		}
		time.Sleep(stepPeriod)
		expect(0, 0, 0, 0, 0, 0)
		cutOff := nodes[0].cfg
		cutOff.Serving = func() bool { return false }
		if _, err := New(cutOff).Finalize(t.Context()); errs.KindOf(err) != errs.Busy {
			t.Errorf("Finalize without a quorum: %v", err)
		}
		expect(0, 0, 0, 0, 0, 0)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := nodes[0].Finalize(ctx); errs.KindOf(err) != errs.Unavailable {
			t.Errorf("Finalize: %v", err)
		}
		expect(1, 0, 1, 0, 0, 0)
		if u := nodes[0].Status(t.Context()); u.Finalizing != first+1 || !strings.Contains(strings.Join(u.Obstacles, ""), "node 3") {
			t.Errorf("the status is %+v", u)
		}
		nodes[2].mu.Lock()
		nodes[2].full = false
		nodes[2].mu.Unlock()
		time.Sleep(2 * stepPeriod)
		expect(1, 1, 1, 1, 1, 1)
	})
}
