package reassembly

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/node/datadir"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
)

type surveys = map[ids.NodeID]datadir.Survey

// The former cluster has group 1 with the namespace and shard 1 on nodes 1 and 2, and group 2 with shard 2 on nodes 2
// and 3. Both are in view 5, and have come as far as version 5.10.
func formerCluster() surveys {
	latest := ids.MakeVersion(5, 10)
	record := func(nodes ...ids.NodeID) arbiter.Record {
		return arbiter.Record{Epoch: 1, View: 5, Members: nodes, Nodes: nodes, Landmark: landmark.Landmark{Version: latest}}
	}
	manifest := &datadir.Manifest{
		Shards: 2, Time: 100, Nodes: []ids.NodeID{1, 2, 3}, LastClient: ids.ClientID(4), Clients: []ids.NodeID{ids.ClientID(2)},
		Layout: placement.Layout{
			Owner: []ids.Group{1, 1, 2}, Groups: []placement.Group{{ID: 1}, {ID: 2}}, LastGroup: 3, LastMove: 7,
		},
		Groups: map[ids.Group]arbiter.Record{1: record(1, 2), 2: record(2, 3)},
	}
	all := surveys{}
	for node, groups := range map[ids.NodeID][]ids.Group{1: {1}, 2: {1, 2}, 3: {2}} {
		all[node] = datadir.Survey{Manifest: manifest, Copies: map[ids.Group]datadir.Copy{}}
		for _, g := range groups {
			shards := map[ids.Subgroup]group.Holding{0: {State: group.Owned}, 1: {State: group.Owned}}
			if g == 2 {
				shards = map[ids.Subgroup]group.Holding{2: {State: group.Owned, Move: 7}}
			}
			all[node].Copies[g] = datadir.Copy{Disk: 1, Last: latest, Holdings: group.Holdings{Shards: shards}}
		}
	}
	return all
}

// hold gives a subgroup a state in all copies of a group, by a move that the manifest does not know yet.
func hold(s surveys, g ids.Group, sub ids.Subgroup, state group.ShardState) {
	for _, survey := range s {
		if c, has := survey.Copies[g]; has {
			c.Shards[sub] = group.Holding{State: state, Move: 8}
		}
	}
}

// age puts a node's copy of a group back to an earlier version.
func age(s surveys, node ids.NodeID, g ids.Group) {
	c := s[node].Copies[g]
	c.Last = ids.MakeVersion(5, 9)
	s[node].Copies[g] = c
}

// damageState damages the state file of node 2's copy of group 2, whose log ends in the given view.
func damageState(s surveys, view ids.ViewID) {
	c := s[2].Copies[2]
	c.StateDamaged = true
	c.Last = ids.MakeVersion(view, 11)
	s[2].Copies[2] = c
}

func summary(p Plan) string {
	text := fmt.Sprint("owners ", p.Layout.Owner)
	for _, g := range p.Layout.Groups {
		text += fmt.Sprintf(", %d on %v", g.ID, p.Records[g.ID].Members)
	}
	for _, m := range p.Layout.Moves {
		text += fmt.Sprintf(", move %d of %v %s at %d", m.ID, m.Shards, m.Phase, m.Actor())
	}
	return text + fmt.Sprintf(", %d losses", len(p.Losses))
}

// RA3
func TestPlan(t *testing.T) {
	const groups = "1 on [1 2], 2 on [2 3]"
	for name, c := range map[string]struct {
		change func(surveys)
		want   string
	}{
		"all is there":    {func(surveys) {}, "owners [1 1 2], " + groups + ", 0 losses"},
		"one copy is old": {func(s surveys) { age(s, 2, 2) }, "owners [1 1 2], " + groups + ", 0 losses"},
		"one disk is missing": {
			func(s surveys) { delete(s[2].Copies, 2) }, "owners [1 1 2], 1 on [1 2], 2 on [3], 0 losses",
		},
		"all copies are old": {
			func(s surveys) { age(s, 2, 2); age(s, 3, 2) }, "owners [1 1 2], 1 on [1 2], 2 on [], 1 losses",
		},
		"only an outsider has a copy": {
			func(s surveys) { s[1].Copies[2] = s[2].Copies[2]; delete(s[2].Copies, 2); delete(s, 3) },
			"owners [1 1 2], 1 on [1 2], 2 on [], 1 losses",
		},
		"a state file is damaged": {
			func(s surveys) { damageState(s, 5) }, "owners [1 1 2], " + groups + ", 0 losses",
		},
		"a damaged state file may hide a rewind": {
			func(s surveys) { damageState(s, 6) }, "owners [1 1 2], 1 on [1 2], 2 on [], 1 losses",
		},
		"no copy": {
			func(s surveys) { delete(s[2].Copies, 2); delete(s, 3) }, "owners [1 1 4], 1 on [1 2], 4 on [4], 1 losses",
		},
		"a deleted group is left": {
			func(s surveys) { s[1].Copies[3] = s[2].Copies[2] }, "owners [1 1 2], " + groups + ", 0 losses",
		},
		"a move is copying": {
			func(s surveys) { hold(s, 2, 1, group.Incoming) },
			"owners [1 1 2], " + groups + ", move 9 of [1] canceled at 2, 0 losses",
		},
		"a move has sealed its source": {
			func(s surveys) { hold(s, 1, 1, group.Sealed); hold(s, 2, 1, group.Received) },
			"owners [1 1 2], " + groups + ", move 8 of [1] reverting at 1, move 9 of [1] canceled at 2, 0 losses",
		},
		"a move has activated its destination": {
			func(s surveys) { hold(s, 1, 1, group.Sealed); hold(s, 2, 1, group.Owned) },
			"owners [1 2 2], " + groups + ", move 9 of [1] canceled at 1, 0 losses",
		},
		"the destination of a move is missing": {
			func(s surveys) { hold(s, 1, 1, group.Sealed); delete(s[2].Copies, 2); delete(s[3].Copies, 2) },
			"owners [1 1 4], 1 on [1 2], 4 on [4], move 8 of [1] reverting at 1, 2 losses",
		},
		"a group has missed that a shard has left": {
			func(s surveys) { hold(s, 1, 2, group.Owned) }, "owners [1 1 1], 1 on [1 2], 2 on [], 0 losses",
		},
	} {
		s := formerCluster()
		c.change(s)
		if plan, err := NewPlan(s); err != nil || summary(plan) != c.want {
			t.Errorf("%s: %v\n got %s\nwant %s", name, err, summary(plan), c.want)
		}
	}
}

// A node that was down for long has an old manifest, which does not know all nodes.
func TestLatestManifestCounts(t *testing.T) {
	s := formerCluster()
	old := *s[1].Manifest
	old.Time = 50
	old.Nodes = []ids.NodeID{1, 2}
	s[1] = datadir.Survey{Manifest: &old, Copies: s[1].Copies}
	delete(s, 3)
	if plan, _ := NewPlan(s); !slices.Equal(plan.Missing, []ids.NodeID{3}) || plan.MissedSince != 0 {
		t.Errorf("with a majority: %+v", plan)
	}
	delete(s, 1)
	if plan, _ := NewPlan(s); plan.MissedSince != 100 {
		t.Errorf("with a minority: %+v", plan)
	}
}

func TestNoNamespace(t *testing.T) {
	plan, err := NewPlan(surveys{3: formerCluster()[3]})
	if errs.KindOf(err) != errs.NotFound || !strings.Contains(err.Error(), "nodes 1") || len(plan.Missing) != 2 {
		t.Errorf("%+v, %v", plan, err)
	}
}

// RA4: the replicas know of a client and a node that are later than the manifest.
func TestIDsAreNotReused(t *testing.T) {
	s := formerCluster()
	c := s[3].Copies[2]
	c.LastNode = 6
	c.LastClient = ids.ClientID(5)
	c.Skipped = 3
	s[3].Copies[2] = c
	plan, _ := NewPlan(s)
	holders := []ids.NodeID{ids.ClientID(2), ids.ClientID(5)}
	if plan.LastNode != 6 || plan.LastClient != ids.ClientID(5) || plan.Skipped != 3 || !slices.Equal(plan.Holders, holders) {
		t.Errorf("%+v", plan)
	}
}
