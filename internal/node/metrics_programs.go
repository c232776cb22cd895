package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"dfs/internal/api/control"
)

var (
	metricCopies      = metric("program_copies", "Processes that run a service or host an object.", "name", "kind")
	metricReadyCopies = metric("program_ready_copies", "Those that have its state.", "name", "kind")
	metricDivergences = metric("program_divergences",
		"How often those that are running have differed from the others.", "name", "kind")
	metricConflict = metric("program_conflict_timestamp_seconds",
		"When all of them last differed, so that the state of one was kept; or 0.", "name", "kind")

	programMetrics = []*prometheus.Desc{metricCopies, metricReadyCopies, metricDivergences, metricConflict}
)

// collectPrograms emits the metrics of services and objects.
func collectPrograms(st *control.Status, gauge func(*prometheus.Desc, float64, ...string)) {
	for _, p := range st.Programs {
		var ready, divergences, conflict float64
		for _, c := range p.Copies {
			ready += boolValue(c.Ready)
			divergences += float64(c.Divergences)
			conflict = max(conflict, float64(c.Conflict))
		}
		gauge(metricCopies, float64(len(p.Copies)), p.Name, p.Kind)
		gauge(metricReadyCopies, ready, p.Name, p.Kind)
		gauge(metricDivergences, divergences, p.Name, p.Kind)
		gauge(metricConflict, conflict, p.Name, p.Kind)
	}
}
