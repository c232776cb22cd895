package client

import (
	"context"
	"fmt"
	"net"

	"github.com/prometheus/client_golang/prometheus"

	"dfs/internal/host/metrics"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

var metricInfo = metrics.New("client_info",
	"Always 1; the labels give the number of the client, the cluster and the dfs version.", "client", "cluster", "version")

// A collector derives Prometheus metrics from the client's status.
type collector struct{ *process }

// Describe implements prometheus.Collector.
func (c collector) Describe(out chan<- *prometheus.Desc) {
	out <- metricInfo
	for _, d := range metrics.Common {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(out chan<- prometheus.Metric) {
	st, _ := c.assess(context.Background())
	scrape := metrics.Scrape(out)
	scrape.Gauge(metricInfo, 1, fmt.Sprint(st.Client.Number), st.Cluster, st.Program)
	scrape.Common(st, c.host.Stats())
}

// An endpoint is where a process serves its metrics. The zero value serves none.
type endpoint struct {
	address string
	stop    func() error
}

// serveMetrics moves the endpoint to an address, or closes it for "". After an error the endpoint is where it was, if
// that address is still free.
func (p *process) serveMetrics(address string) error {
	old := p.endpoint
	if address == old.address {
		return nil
	}
	if old.stop != nil { // first, because the new address may have the same port
		_ = old.stop() // the listener is closed in any case
	}
	p.endpoint = endpoint{}
	if address == "" {
		return nil
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		_ = p.serveMetrics(old.address) // the first error says more
		return hint.Add(errs.Wrap(errs.Unavailable, err, "serve the metrics"),
			"give each mount on this machine a free port with -o metrics=HOST:PORT")
	}
	p.endpoint = endpoint{address, metrics.Serve(l, collector{p})}
	return nil
}

// resumeMetrics serves the metrics of a mount that is in use. Its programs matter more than a port that is taken.
func (p *process) resumeMetrics() {
	if err := p.serveMetrics(p.cfg.Metrics); err != nil {
		p.log.Warn("the mount continues without metrics", "err", err, "hint", "free the port, and run mount -o remount")
	}
}
