package node

import (
	"fmt"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"dfs/internal/api/control"
	"dfs/internal/host/metrics"
)

var (
	metricProblem = metric("problem", "1 for each problem that dfs status lists. Labels that do not apply are empty.",
		"kind", "peer", "group", "disk")
	metricClients = metric("clients", "Clients of the cluster that are mounted or expired.", "state")

	healthMetrics = []*prometheus.Desc{metricProblem, metricClients}
)

// collectHealth emits the reasons for the verdict.
func collectHealth(st *control.Status, gauge func(*prometheus.Desc, float64, ...string)) {
	problems := st.Health.Problems
	for i, p := range problems {
		if slices.ContainsFunc(problems[:i], func(q control.Problem) bool { return q.Is(p.Fault) }) {
			continue // a duplicate would fail the whole scrape
		}
		var peer, group string
		if p.Node != 0 {
			peer = nodeLabel(p.Node)
		}
		if p.Group != nil {
			group = fmt.Sprint(*p.Group)
		}
		gauge(metricProblem, 1, string(p.Kind), peer, group, p.Disk)
	}
	if st.Phase != control.Serving { // the list of clients may be out of date
		return
	}
	clients := map[string]float64{control.ClientMounted: 0, control.ClientExpired: 0}
	for _, c := range st.Clients {
		clients[c.State]++
	}
	for state, count := range clients {
		gauge(metricClients, count, state)
	}
}

// collectLosses emits the losses of the clients whose home the node is.
func collectLosses(st *control.Status, scrape metrics.Scrape) {
	for _, c := range st.Clients {
		if c.Losses.Count > 0 {
			scrape.Losses(c.Losses, fmt.Sprint(c.Number))
		}
	}
}
