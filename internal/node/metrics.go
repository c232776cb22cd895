package node

import (
	"context"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"dfs/fusefs"
	"dfs/internal/control"
	"dfs/internal/ids"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// metricsPatience bounds one request for metrics, from its first byte to the last of the answer.
const metricsPatience = 10 * time.Second

// serveMetrics answers on the address of Config.Metrics until the node closes.
func (n *instance) serveMetrics(l net.Listener) {
	registry := prometheus.NewRegistry()
	registry.MustRegister(&gauges{ask: n.status, requests: n.requests},
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	server := &http.Server{Handler: mux, ReadTimeout: metricsPatience, WriteTimeout: metricsPatience}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(l) }) // ends with Close
	n.onClose("metrics", func() error {
		err := server.Close()
		serving.Wait()
		return err
	})
}

// requests returns what was asked of the mount, if there is one.
func (n *instance) requests() []fusefs.RequestCount {
	if s := n.mounted.Load(); s != nil {
		return s.Requests()
	}
	return nil
}

// gauges makes metrics of what a node says when it is asked for its status.
type gauges struct {
	ask      func(context.Context) (*control.Status, error)
	requests func() []fusefs.RequestCount
}

func metric(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("dfs_"+name, help, labels, nil)
}

var (
	metricInfo      = metric("node_info", "1, with the number of the node, its cluster and the version of the program.", "node", "cluster", "version")
	metricServing   = metric("serving", "1 while calls are answered, 0 while they wait, for example for a majority.")
	metricView      = metric("view", "Number of the view: it grows whenever a node comes or goes.")
	metricMembers   = metric("members", "Members of the view.")
	metricNodes     = metric("nodes", "Nodes that belong to the cluster.")
	metricConnected = metric("peer_connected", "1 if there is a connection to the node.", "peer")
	metricPending   = metric("operations_pending", "Operations of this node that are under way.")
	metricRing      = metric("ring_used_ratio", "Part of this node's ring that waits for other members. Writers wait at 1.")
	metricEnd       = metric("log_written_bytes_total", "Bytes that were ever appended to the log.")
	metricUnsynced  = metric("log_unsynced_bytes", "Bytes at the end of the log that are not known to be on disk.")
	metricDisk      = metric("log_disk_bytes", "Disk space that the log takes.")
	metricFree      = metric("disk_free_bytes", "Disk space that is left for new data. At 0 writes fail with ENOSPC.")
	metricReadable  = metric("readable_timestamp_seconds", "Moment up to which the past can be read without waiting. It lags behind while no majority is there.")
	metricMoving    = metric("shards_moving", "Data shards that some member is still getting.")
	metricKept      = metric("history_timestamp_seconds", "Every moment since then can be read; 0: all of them.")
	metricSnapshots = metric("snapshots", "Snapshots that are kept.")
	metricCert      = metric("certificate_expiry_timestamp_seconds", "When the certificate of the node runs out. It renews itself long before.")
	metricRequests  = metric("request_duration_seconds", "How long requests of the kernel took, by kind.", "request")
	allNodeMetrics  = []*prometheus.Desc{
		metricInfo, metricServing, metricView, metricMembers, metricNodes, metricConnected, metricPending, metricRing, metricEnd,
		metricUnsynced, metricDisk, metricFree, metricReadable, metricMoving, metricKept, metricSnapshots, metricCert, metricRequests,
	}
)

// Describe implements prometheus.Collector.
func (g *gauges) Describe(out chan<- *prometheus.Desc) {
	for _, d := range allNodeMetrics {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (g *gauges) Collect(out chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), statusPatience)
	defer cancel()
	st, err := g.ask(ctx)
	if err != nil {
		out <- prometheus.NewInvalidMetric(metricServing, err)
		return
	}
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	gauge(metricInfo, 1, name(st.Node), st.Cluster, st.Program)
	gauge(metricServing, truth(st.Phase == control.Serving))
	gauge(metricView, float64(st.View))
	gauge(metricMembers, float64(len(st.Members)))
	belong := slices.DeleteFunc(slices.Clone(st.Nodes), func(p control.Node) bool { return p.Expected })
	gauge(metricNodes, float64(len(belong)))
	for _, p := range st.Nodes {
		if p.Node != st.Node {
			gauge(metricConnected, truth(p.Connected), name(p.Node))
		}
	}
	out <- prometheus.MustNewConstMetric(metricEnd, prometheus.CounterValue, float64(st.Log.End))
	gauge(metricUnsynced, float64(st.Log.End-min(st.Log.End, st.Log.Durable)))
	gauge(metricDisk, float64(st.Log.Bytes))
	gauge(metricFree, float64(st.Log.Free))
	if st.Certificate != nil {
		gauge(metricCert, float64(st.Certificate.Unix()))
	}
	if st.Retention != nil {
		gauge(metricKept, time.Duration(st.Retention.From).Seconds())
		gauge(metricSnapshots, float64(len(st.Retention.Snapshots)))
	}
	g.collectOrder(st, gauge)
	for _, r := range g.requests() {
		upto := map[float64]uint64{}
		for i, n := range r.Upto {
			upto[fusefs.Durations[i].Seconds()] = n
		}
		out <- prometheus.MustNewConstHistogram(metricRequests, r.Count, r.Total.Seconds(), upto, r.Name)
	}
}

// collectOrder is for what only a node in a view has.
func (g *gauges) collectOrder(st *control.Status, gauge func(*prometheus.Desc, float64, ...string)) {
	if len(st.Groups) == 0 || len(st.Subgroups) == 0 {
		return
	}
	pending, used := 0, 0.0
	for _, group := range st.Groups {
		pending += group.Pending
		for _, r := range group.Rings {
			used = max(used, float64(r.Used)/float64(max(1, r.Size)))
		}
	}
	readable, moving := st.Subgroups[0].Frontier, 0
	for _, s := range st.Subgroups {
		readable = min(readable, s.Frontier)
		moving += min(1, len(s.Gaining))
	}
	gauge(metricPending, float64(pending))
	gauge(metricRing, used)
	gauge(metricReadable, time.Duration(readable).Seconds())
	gauge(metricMoving, float64(moving))
}

func name(id ids.NodeID) string { return strconv.Itoa(int(id)) }

func truth(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
