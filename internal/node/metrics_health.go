package node

import (
	"fmt"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"dfs/internal/api/control"
)

var (
	metricHealth  = metric("health", "The verdict of dfs status: 0 for ok, 1 for degraded, 2 for unavailable.")
	metricProblem = metric("problem", "1 for each problem that dfs status lists. Labels that do not apply are empty.",
		"kind", "peer", "group", "disk")
	metricClients = metric("clients", "Clients of the cluster that are mounted or expired.", "state")
	metricLosses  = metric("losses_total",
		"Occasions on which calls that had returned may have been lost, since the mount's machine has started. "+
			"client is empty for the node's own mount; a client is reported by its home.", "client")
	metricLastLoss = metric("last_loss_timestamp_seconds", "When a mount noticed its latest loss.", "client")

	healthMetrics = []*prometheus.Desc{metricHealth, metricProblem, metricClients, metricLosses, metricLastLoss}
)

// collectHealth emits the verdict and its problems.
func collectHealth(st *control.Status, gauge func(*prometheus.Desc, float64, ...string)) {
	verdicts := []control.Verdict{control.OK, control.Degraded, control.Unavailable}
	gauge(metricHealth, float64(slices.Index(verdicts, st.Health.Verdict)))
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

// collectLosses emits the losses of the node's mount, and those of the clients whose home it is.
func collectLosses(st *control.Status, gauge, counter func(*prometheus.Desc, float64, ...string)) {
	emit := func(l control.Losses, client string) {
		counter(metricLosses, float64(l.Count), client)
		if l.Count > 0 {
			gauge(metricLastLoss, float64(l.Latest.Unix()), client)
		}
	}
	emit(st.Losses, "")
	for _, c := range st.Clients {
		if c.Losses.Count > 0 {
			emit(c.Losses, fmt.Sprint(c.Number))
		}
	}
}
