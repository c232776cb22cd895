package member

import (
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/leaf/ids"
)

func TestReady(t *testing.T) {
	type nodes = []ids.NodeID
	down := func(st *control.Status, n ids.NodeID) { st.Nodes[n-1].Connected, st.Nodes[n-1].InView = false, false }
	grow := func(st *control.Status) {
		st.Nodes = append(st.Nodes, control.Node{Node: 4, Connected: true, InView: true})
	}
	fault := func(st *control.Status, n ids.NodeID, kind control.Kind) {
		st.Nodes[n-1].Faults = []control.Fault{{Kind: kind, Node: n}}
	}
	for _, c := range []struct {
		name   string
		want   bool
		change func(*control.Status, *control.Group) // of what node 1 of 3 reports
	}{
		{"all is well", true, func(*control.Status, *control.Group) {}},
		{"another node is down", true, func(st *control.Status, g *control.Group) { down(st, 3); g.Members = nodes{1, 2} }},
		{"another replica is damaged", true, func(st *control.Status, _ *control.Group) { fault(st, 2, health.ReplicaDamaged) }},
		{"its disk is full", true, func(st *control.Status, _ *control.Group) { fault(st, 1, health.DiskFull) }},
		{"a group of others lacks a copy", true, func(st *control.Status, g *control.Group) {
			grow(st)
			g.Nodes, g.Wanted, g.Members = nodes{2, 3, 4}, nodes{2, 3, 4}, nodes{2, 3}
		}},
		{"a complete group moves to it", true, func(st *control.Status, g *control.Group) {
			grow(st)
			g.Nodes, g.Members = nodes{2, 3, 4}, nodes{2, 3, 4}
		}},

		{"it starts", false, func(st *control.Status, _ *control.Group) { st.Phase = control.Starting }},
		{"it joins", false, func(st *control.Status, _ *control.Group) { st.Nodes[0].Expected = true }},
		{"its replica is damaged", false, func(st *control.Status, _ *control.Group) { fault(st, 1, health.ReplicaDamaged) }},
		{"it catches up", false, func(st *control.Status, g *control.Group) { grow(st); g.Members = nodes{2, 3} }},
		{"it will get a copy", false, func(_ *control.Status, g *control.Group) {
			g.Nodes, g.Wanted, g.Members = nodes{2, 3}, nodes{2, 3}, nodes{2, 3}
		}},
	} {
		all := nodes{1, 2, 3}
		st := &control.Status{Node: 1, Phase: control.Serving, View: 1, Replicas: 3, Groups: []control.Group{
			{Group: 1, Namespace: true, Shards: 4, Nodes: all, Members: all, Wanted: all},
		}}
		for _, n := range all {
			st.Nodes = append(st.Nodes, control.Node{Node: n, Connected: true, InView: true})
		}
		c.change(st, &st.Groups[0])
		st.Health = health.Assess(st)
		if err := ready(st); (err == nil) != c.want {
			t.Errorf("%s: got error %v, want ready = %v", c.name, err, c.want)
		}
	}
}

// A probe that arrives during a view change waits for its end. A node that has no quorum is still unready.
func TestProbeDuringViewChange(t *testing.T) {
	for pause, want := range map[time.Duration]bool{80 * time.Millisecond: true, time.Hour: false} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			err := awaitReady(t.Context(), func() (*control.Status, error) {
				st := &control.Status{
					Node: 1, Phase: control.Serving, View: 1, Replicas: 1,
					Nodes: []control.Node{{Node: 1, Connected: true, InView: true}},
				}
				if time.Since(began) < pause {
					st.Phase = control.Waiting
				}
				st.Health = health.Assess(st)
				return st, nil
			})
			if (err == nil) != want {
				t.Errorf("after a pause of %v: got error %v, want ready = %v", pause, err, want)
			}
		})
	}
}
