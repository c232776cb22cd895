package node

import (
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"dfs/internal/api/control"
)

var (
	metricReplicas     = metric("replicas", "Wanted number of copies of data.")
	metricRebalancing  = metric("rebalancing", "1 until the layout has settled.")
	metricToMove       = metric("rebalancing_bytes", "Estimated size of the subgroups that are moving or have to.")
	metricPeerFree     = metric("peer_free_bytes", "Disk space that a member has left for new data.", "peer", "zone")
	metricGroupWanted  = metric("group_replicas", "Replicas that the group should have.", "group")
	metricGroupMembers = metric("group_members", "Replicas of the group that are running and up to date.", "group")
	metricGroupView    = metric("group_view", "ID of the group's view. It increases when its members change.", "group")
	metricGroupUp      = metric("group_available", "1 if a replica of the group answers this node.", "group")
	metricGroupShards  = metric("group_shards", "Data shards that the group serves.", "group")
	metricGroupFree    = metric("group_free_bytes", "Space for new data on the group's fullest replica.", "group")
	metricDiffers      = metric("replica_differs",
		"1 while the state of a replica differs from that of its group, 0 once it has been rebuilt.", "group", "peer")
	metricDiffered = metric("replica_differed_timestamp_seconds",
		"When the state of a replica was last seen to differ from that of its group.", "group", "peer")

	placementMetrics = []*prometheus.Desc{
		metricReplicas, metricRebalancing, metricToMove, metricPeerFree, metricGroupWanted, metricGroupMembers,
		metricGroupUp, metricGroupShards, metricGroupFree, metricDiffers, metricDiffered, metricGroupView,
	}
)

// collectPlacement emits the metrics of groups and rebalancing, once the node knows the layout.
func collectPlacement(st *control.Status, gauge func(*prometheus.Desc, float64, ...string)) {
	if st.Replicas == 0 {
		return
	}
	var toMove int64
	if st.Rebalancing != nil {
		toMove = st.Rebalancing.Bytes
	}
	gauge(metricReplicas, float64(st.Replicas))
	gauge(metricRebalancing, boolValue(st.Rebalancing != nil))
	gauge(metricToMove, float64(toMove))
	for _, n := range st.Nodes {
		if n.Total > 0 {
			gauge(metricPeerFree, float64(n.Free), nodeLabel(n.Node), n.Zone)
		}
		for i, d := range n.Disks {
			replaced := slices.ContainsFunc(n.Disks[i+1:], func(o control.Disk) bool { return o.Path == d.Path })
			if n.Node == st.Node && d.Number > 0 && d.Total > 0 && !replaced { // a duplicate would fail the scrape
				gauge(metricFree, float64(d.Free), d.Path)
			}
		}
	}
	for _, g := range st.Groups {
		label := strconv.Itoa(int(g.Group))
		wanted := len(g.Wanted)
		if g.HasFiles() {
			wanted = max(wanted, g.Due)
		}
		gauge(metricGroupWanted, float64(wanted), label)
		gauge(metricGroupMembers, float64(len(g.Members)), label)
		gauge(metricGroupView, float64(g.View), label)
		if g.HasFiles() || g.Group == 0 { // nothing waits for a group that is forming or retired
			gauge(metricGroupUp, boolValue(!g.Unavailable), label)
		}
		gauge(metricGroupShards, float64(g.Shards), label)
		gauge(metricGroupFree, float64(g.Free), label)
		for _, m := range g.Mismatches {
			gauge(metricDiffers, boolValue(!m.Resolved), label, nodeLabel(m.Node))
			gauge(metricDiffered, time.Duration(m.At).Seconds(), label, nodeLabel(m.Node))
		}
	}
}

// dataDirLabel returns the label of the data directory among the disks.
func dataDirLabel(st *control.Status) string {
	for _, n := range st.Nodes {
		if n.Node == st.Node && len(n.Disks) > 0 && n.Disks[0].State == control.DiskSystem {
			return control.DiskSystem
		}
	}
	return ""
}
