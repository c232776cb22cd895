package describe

import (
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/leaf/ids"
)

// However large the cluster and its troubles, the default output has at most 30 lines, and shows the
// nodes that are down.
func TestStatusFitsOnAScreen(t *testing.T) {
	for _, down := range []int{0, 1, 40} {
		st := &control.Status{
			Node: 1, Phase: control.Serving, Now: time.Now(), Replicas: 3, Groups: []control.Group{{View: 1}},
		}
		for n := ids.NodeID(1); n <= 128; n++ {
			up := int(n) <= 128-down
			g := control.Group{Group: ids.Group(n), View: 1, Shards: 1, Free: 1, Nodes: []ids.NodeID{1, 2, n}}
			if g.Wanted, g.Members = g.Nodes, g.Nodes; !up {
				g.Members = g.Nodes[:2]
			}
			st.Groups = append(st.Groups, g)
			st.Nodes = append(st.Nodes, control.Node{Node: n, Host: "host", InView: up, Connected: up})
			st.Clients = append(st.Clients, control.Client{State: control.ClientMounted})
		}
		st.Health = health.Assess(st)
		text := Status(st, false)
		if strings.Count(text, "\n") > 30 || strings.Contains(text, "not in the view") != (down > 0) {
			t.Errorf("with %d nodes down:\n%s", down, text)
		}
		if all := Status(st, true); strings.Count(all, "not in the view") != down ||
			strings.Count(all, " is down") != down {
			t.Errorf("the details omit some of the %d nodes that are down:\n%s", down, all)
		}
	}
}
