package node

import (
	"context"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"dfs/internal/api/control"
	"dfs/internal/host/metrics"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/maintenance"
)

// collector derives Prometheus metrics from the node's status.
type collector struct {
	status   func(context.Context) (*control.Status, error)
	accounts func(context.Context) *maintenance.Accounts
	mount    func() mount.Stats
}

// serve serves the Prometheus endpoint on l until stop is called.
func (c *collector) serve(l net.Listener) (stop func() error) { return metrics.Serve(l, c) }

var metric = metrics.New

var (
	metricInfo = metric("node_info", "Always 1; the labels give the node ID, the cluster and the dfs version.",
		"node", "cluster", "version")
	metricServing = metric("serving",
		"1 while the node serves requests, 0 while they block, for example without a quorum.")
	metricDamaged   = metric("replicas_damaged", "Replicas on this node that are damaged and await a rebuild.")
	metricView      = metric("view", "ID of the root group's view. It increases when a node comes or goes.")
	metricMembers   = metric("members", "Members of the root group's view that are connected: the nodes that are up.")
	metricNodes     = metric("nodes", "Nodes that belong to the cluster.")
	metricConnected = metric("peer_connected", "1 if there is a connection to the node.", "peer")
	metricSlow      = metric("peer_slow",
		"1 while the node's link, disk or cpu is far slower than its peers'.", "peer", "cause")
	metricDemoted  = metric("peer_demoted", "1 if a slow node is a learner, 0 if it is still in the view.", "peer")
	metricLag      = metric("peer_lag_seconds", "How far a member or a demoted node is behind.", "peer")
	metricPending  = metric("operations_pending", "Operations submitted by this node that are in flight.")
	metricRing     = metric("ring_used_ratio", "Fraction of this node's send ring that is in use. Writers block at 1.")
	metricEnd      = metric("log_written_bytes_total", "Total bytes appended to the log.")
	metricUnsynced = metric("log_unsynced_bytes", "Bytes at the end of the log that are not synced yet.")
	metricDisk     = metric("log_disk_bytes", "Disk space used by the log.")
	metricSaved    = metric("log_saved_bytes", "Disk space that the compression of the log saves.")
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
	allNodeMetrics = []*prometheus.Desc{
		metricInfo, metricServing, metricView, metricMembers, metricNodes, metricConnected, metricPending, metricRing,
		metricEnd, metricUnsynced, metricDisk, metricSaved, metricFree, metricReadable, metricMoving,
		metricRetained, metricSnapshots, metricCert, metricSlow, metricDemoted, metricLag, metricDamaged,
	}
)

// Describe implements prometheus.Collector.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range slices.Concat(
		metrics.Common, allNodeMetrics, healthMetrics, storageMetrics, placementMetrics, programMetrics, backupMetrics,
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
	scrape := metrics.Scrape(out)
	gauge := scrape.Gauge
	counter := scrape.Counter
	scrape.Common(st, c.mount())
	gauge(metricInfo, 1, nodeLabel(st.Node), st.Cluster, st.Program)
	blocked := st.Restoring || slices.ContainsFunc(st.Groups, blocksAll)
	gauge(metricServing, boolValue(st.Phase == control.Serving && !blocked))
	gauge(metricDamaged, float64(len(st.Damaged)))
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
	gauge(metricSaved, float64(st.Log.Saved))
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
	collectLosses(st, scrape)
	collectPlacement(st, gauge)
	collectPrograms(st, gauge)
	collectBackup(st, gauge)
	collectScrub(st.Scrub, gauge, counter)
	if st.Phase == control.Serving {
		collectAccounts(c.accounts(ctx), gauge)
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
