package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"dfs/internal/api/control"
)

var (
	metricCopies      = metric("program_copies", "Processes that run a service or host an object.", "name", "kind")
	metricReadyCopies = metric("program_ready_copies", "Those that have its state.", "name", "kind")

	programMetrics = []*prometheus.Desc{metricCopies, metricReadyCopies}
)

// collectPrograms emits the metrics of services and objects.
func collectPrograms(st *control.Status, gauge func(*prometheus.Desc, float64, ...string)) {
	for _, p := range st.Programs {
		ready := 0.0
		for _, c := range p.Copies {
			ready += boolValue(c.Ready)
		}
		gauge(metricCopies, float64(len(p.Copies)), p.Name, p.Kind)
		gauge(metricReadyCopies, ready, p.Name, p.Kind)
	}
}
