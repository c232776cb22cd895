package node

import (
	"context"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"dfs/internal/api/control"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/maintenance"
)

// metricsTimeout is the read and write timeout of a scrape.
const metricsTimeout = 10 * time.Second

// serveMetrics serves the Prometheus endpoint on l until stop is called.
func serveMetrics(l net.Listener, c *collector) (stop func() error) {
	registry := prometheus.NewRegistry()
	registry.MustRegister(c,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	server := &http.Server{Handler: mux, ReadTimeout: metricsTimeout, WriteTimeout: metricsTimeout}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(l) }) // ends with Close
	return func() error {
		err := server.Close()
		serving.Wait()
		return err
	}
}

// collector derives Prometheus metrics from the node's status.
type collector struct {
	status   func(context.Context) (*control.Status, error)
	accounts func(context.Context) *maintenance.Accounts
	mount    func() mount.Stats
}

func metric(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("dfs_"+name, help, labels, nil)
}

var (
	metricInfo = metric("node_info", "Always 1; the labels give the node ID, the cluster and the dfs version.",
		"node", "cluster", "version")
	metricServing = metric("serving",
		"1 while the node serves requests, 0 while they block, for example without a quorum.")
	metricLeases      = metric("leases", "Directories that the mount caches under a lease.")
	metricRevocations = metric("lease_revocations_total", "Calls that have waited for a lease whose holder did not answer.")
	metricDamaged     = metric("replicas_damaged", "Replicas on this node that are damaged and await a rebuild.")
	metricView        = metric("view", "ID of the root group's view. It increases when a node comes or goes.")
	metricMembers     = metric("members", "Members of the root group's view that are connected: the nodes that are up.")
	metricNodes       = metric("nodes", "Nodes that belong to the cluster.")
	metricConnected   = metric("peer_connected", "1 if there is a connection to the node.", "peer")
	metricSlow        = metric("peer_slow",
		"1 while the node's link, disk or cpu is far slower than its peers'.", "peer", "cause")
	metricDemoted  = metric("peer_demoted", "1 if a slow node is a learner, 0 if it is still in the view.", "peer")
	metricLag      = metric("peer_lag_seconds", "How far a member or a demoted node is behind.", "peer")
	metricPending  = metric("operations_pending", "Operations submitted by this node that are in flight.")
	metricRing     = metric("ring_used_ratio", "Fraction of this node's send ring that is in use. Writers block at 1.")
	metricEnd      = metric("log_written_bytes_total", "Total bytes appended to the log.")
	metricUnsynced = metric("log_unsynced_bytes", "Bytes at the end of the log that are not synced yet.")
	metricDisk     = metric("log_disk_bytes", "Disk space used by the log.")
	metricFree     = metric("disk_free_bytes",
		"Space that a disk has left for new data. At 0 writes fail with ENOSPC. "+
			`The label of the data directory is empty, or "system" if that stores no files.`, "disk")
	metricReadable = metric("readable_timestamp_seconds",
		"Latest time that can be read without waiting. It stalls without a quorum.")
	metricMoving   = metric("shards_moving", "Subgroups that are gaining a replica.")
	metricRetained = metric("history_timestamp_seconds",
		"Start of the fully retained history; 0 if all history is retained.")
	metricSnapshots = metric("snapshots", "Number of snapshots.")
	metricCert      = metric("certificate_expiry_timestamp_seconds",
		"Expiry of the node's certificate, which is renewed automatically.")
	metricClockJump = metric("clock_jump_seconds", "Size of a jump of the system clock that the node has not followed.")
	metricClockLead = metric("clock_lead_seconds", "How far timestamps are ahead of the corrected system clock.")
	metricRequests  = metric("request_duration_seconds", "Latency of FUSE requests, by type.", "request")
	metricFailed    = metric("requests_failed_total",
		"FUSE requests that have failed for a reason other than the state of the files, by error.", "error")
	allNodeMetrics = []*prometheus.Desc{
		metricLeases, metricRevocations,
		metricInfo, metricServing, metricView, metricMembers, metricNodes, metricConnected, metricPending, metricRing,
		metricEnd, metricUnsynced, metricDisk, metricFree, metricReadable, metricMoving, metricRetained,
		metricSnapshots, metricCert, metricRequests, metricSlow, metricDemoted, metricLag, metricClockJump,
		metricClockLead, metricDamaged, metricFailed,
	}
)

// Describe implements prometheus.Collector.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range slices.Concat(
		allNodeMetrics, healthMetrics, storageMetrics, placementMetrics, programMetrics, backupMetrics,
	) {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), control.Timeout)
	defer cancel()
	st, err := c.status(ctx)
	if err != nil {
		out <- prometheus.NewInvalidMetric(metricServing, err)
		return
	}
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	counter := func(d *prometheus.Desc, v float64, labels ...string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, v, labels...)
	}
	gauge(metricInfo, 1, nodeLabel(st.Node), st.Cluster, st.Program)
	blocked := st.Restoring || slices.ContainsFunc(st.Groups, blocksAll)
	gauge(metricServing, boolValue(st.Phase == control.Serving && !blocked))
	gauge(metricClockJump, st.Clock.Jump.Seconds())
	gauge(metricClockLead, st.Clock.Lead.Seconds())
	gauge(metricDamaged, float64(len(st.Damaged)))
	gauge(metricLeases, float64(st.Leases.Held))
	counter(metricRevocations, float64(st.Leases.Revocations))
	gauge(metricView, float64(st.View))
	up := slices.DeleteFunc(slices.Clone(st.Members), func(m control.Member) bool { return !m.Connected })
	gauge(metricMembers, float64(len(up)))
	configured := slices.DeleteFunc(slices.Clone(st.Nodes), func(p control.Node) bool { return p.Expected })
	gauge(metricNodes, float64(len(configured)))
	for _, p := range st.Nodes {
		if p.Node != st.Node {
			gauge(metricConnected, boolValue(p.Connected), nodeLabel(p.Node))
		}
		if p.Slow != "" {
			gauge(metricSlow, 1, nodeLabel(p.Node), p.Slow)
			gauge(metricDemoted, boolValue(p.Demoted), nodeLabel(p.Node))
		}
		if p.InView || p.Demoted {
			gauge(metricLag, p.Lag, nodeLabel(p.Node))
		}
	}
	counter(metricEnd, float64(st.Log.End))
	gauge(metricUnsynced, float64(st.Log.End-min(st.Log.End, st.Log.Durable)))
	gauge(metricDisk, float64(st.Log.Bytes))
	if len(st.Groups) > 0 { // a starting node has not measured it
		gauge(metricFree, float64(st.Log.Free), dataDirLabel(st))
	}
	if st.Certificate != nil {
		gauge(metricCert, float64(st.Certificate.Unix()))
	}
	if st.Retention != nil {
		gauge(metricRetained, time.Duration(st.Retention.From).Seconds())
		gauge(metricSnapshots, float64(st.Retention.SnapshotCount()))
	}
	c.collectReplication(st, gauge)
	collectHealth(st, gauge)
	collectLosses(st, gauge, counter)
	collectPlacement(st, gauge)
	collectPrograms(st, gauge)
	collectBackup(st, gauge)
	collectScrub(st.Scrub, gauge, counter)
	if st.Phase == control.Serving {
		collectAccounts(c.accounts(ctx), gauge)
	}
	stats := c.mount()
	for name, count := range stats.Failures {
		counter(metricFailed, float64(count), name)
	}
	for _, r := range stats.Requests {
		out <- prometheus.MustNewConstHistogram(metricRequests, r.Count, r.Total.Seconds(), r.Buckets, r.Name)
	}
}

// collectReplication emits the metrics that exist only while the node is in a view.
func (c *collector) collectReplication(st *control.Status, gauge func(*prometheus.Desc, float64, ...string)) {
	if len(st.Groups) == 0 || len(st.Subgroups) == 0 {
		return
	}
	pending := 0
	used := 0.0
	for _, group := range st.Groups {
		pending += group.Pending
		for _, r := range group.Rings {
			used = max(used, float64(r.Used)/float64(max(1, r.Size)))
		}
	}
	readable := st.Subgroups[0].Frontier
	moving := 0
	for _, s := range st.Subgroups {
		readable = min(readable, s.Frontier)
		moving += min(1, len(s.Gaining))
	}
	gauge(metricPending, float64(pending))
	gauge(metricRing, used)
	gauge(metricReadable, time.Duration(readable).Seconds())
	gauge(metricMoving, float64(moving))
}

// blocksAll reports whether all calls on files wait for a group, even if the cluster has a quorum.
func blocksAll(g control.Group) bool { return g.Namespace && g.Unavailable }

func nodeLabel(id ids.NodeID) string { return strconv.Itoa(int(id)) }

func boolValue(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
