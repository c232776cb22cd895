// Package metrics serves the Prometheus endpoint of a node or a client, and has the metrics that both export.
//
// Metrics are derived from the status and from the counters of the mount at each scrape, so the paths that serve
// files know nothing of Prometheus.
package metrics
