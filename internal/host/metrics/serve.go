package metrics

import (
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// timeout is the read and write timeout of a scrape.
const timeout = 10 * time.Second

// Serve serves the metrics of c and of the Go runtime on l. stop closes l.
func Serve(l net.Listener, c prometheus.Collector) (stop func() error) {
	registry := prometheus.NewRegistry()
	registry.MustRegister(c,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	server := &http.Server{Handler: mux, ReadTimeout: timeout, WriteTimeout: timeout}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(l) }) // ends with Close
	return func() error {
		err := server.Close()
		serving.Wait()
		return err
	}
}

// New describes a metric of dfs. name lacks the prefix dfs_.
func New(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("dfs_"+name, help, labels, nil)
}

// A Scrape receives the values of a prometheus.Collector.
type Scrape chan<- prometheus.Metric

// Gauge emits the value of a gauge.
func (s Scrape) Gauge(d *prometheus.Desc, v float64, labels ...string) {
	s <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

// Counter emits the value of a counter.
func (s Scrape) Counter(d *prometheus.Desc, v float64, labels ...string) {
	s <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, v, labels...)
}
