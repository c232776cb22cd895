package node

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/maintenance"
	"dfs/tests/testenv"
)

// The collector translates the status of a serving node to the expected metrics.
func TestMetrics(t *testing.T) {
	until := time.Unix(2_000_000_000, 0)
	st := &control.Status{
		Node: 2, Cluster: "photos", Program: "v1", Phase: control.Serving, View: 7, Certificate: &until,
		Members: []control.Member{{Connected: true}, {Connected: true}, {}},
		Nodes: []control.Node{
			{Node: 1, Connected: true, Slow: "disk", Demoted: true, Lag: 1.5}, {Node: 2, Connected: true, InView: true},
			{Node: 3}, {Node: 4, Expected: true},
		},
		Log:    control.Log{Bytes: 1 << 20, End: 5000, Durable: 4000, Free: 1 << 30},
		Groups: []control.Group{{Pending: 3, Rings: []control.Ring{{Used: 1, Size: 4}}}},
		Subgroups: []control.Subgroup{
			{Frontier: hlc.Timestamp(11 * time.Second)},
			{Frontier: hlc.Timestamp(10 * time.Second), Gaining: []ids.NodeID{2}},
		},
		Programs:  []control.Program{{Name: "cache", Kind: "service", Copies: []control.Copy{{Ready: true}, {}}}},
		Retention: &control.Retention{From: hlc.Timestamp(5 * time.Second), Snapshots: make([]control.Snapshot, 1)},
	}
	request := mount.Requests{Name: "lookup", Count: 3, Total: 10 * time.Second, Buckets: map[float64]uint64{5: 2}}
	g := &collector{
		status:   func(context.Context) (*control.Status, error) { return st, nil },
		accounts: func(context.Context) *maintenance.Accounts { return nil },
		mount:    func() mount.Stats { return mount.Stats{Requests: []mount.Requests{request}} },
	}
	if problems, err := testutil.CollectAndLint(g); err != nil || len(problems) > 0 {
		t.Errorf("%v %v", problems, err)
	}
	if problems, err := testutil.CollectAndLint(healthy(0).collector()); err != nil || len(problems) > 0 {
		t.Errorf("%v %v", problems, err)
	}
	const want = `
		dfs_certificate_expiry_timestamp_seconds 2e+09
		dfs_disk_free_bytes{disk=""} 1.073741824e+09
		dfs_history_timestamp_seconds 5
		dfs_log_disk_bytes 1.048576e+06
		dfs_log_saved_bytes 0
		dfs_log_unsynced_bytes 1000
		dfs_log_written_bytes_total 5000
		dfs_members 2
		dfs_node_info{cluster="photos",node="2",version="v1"} 1
		dfs_nodes 3
		dfs_operations_pending 3
		dfs_peer_connected{peer="1"} 1
		dfs_peer_connected{peer="3"} 0
		dfs_peer_demoted{peer="1"} 1
		dfs_peer_lag_seconds{peer="1"} 1.5
		dfs_peer_lag_seconds{peer="2"} 0
		dfs_peer_slow{cause="disk",peer="1"} 1
		dfs_program_copies{kind="service",name="cache"} 2
		dfs_program_ready_copies{kind="service",name="cache"} 1
		dfs_readable_timestamp_seconds 10
		dfs_request_duration_seconds_bucket{request="lookup",le="+Inf"} 3
		dfs_request_duration_seconds_bucket{request="lookup",le="5"} 2
		dfs_request_duration_seconds_count{request="lookup"} 3
		dfs_request_duration_seconds_sum{request="lookup"} 10
		dfs_ring_used_ratio 0.25
		dfs_serving 1
		dfs_shards_moving 1
		dfs_snapshots 1
		dfs_view 7`
	got := scrape(t, g)
	for line := range strings.Lines(want) {
		if line = strings.TrimSpace(line); line != "" && !strings.Contains(got, "\n"+line+"\n") {
			t.Errorf("missing: %s", line)
		}
	}
	st.Replicas, st.Rebalancing = 3, &control.Rebalancing{}
	st.Groups[0].Mismatches = []control.Mismatch{{Node: 3, At: hlc.Timestamp(time.Second)}}
	if !strings.Contains(scrape(t, g), "\ndfs_replica_differs{group=\"0\",peer=\"3\"} 1\n") {
		t.Error("the replica that differs is not named")
	}
	st.Groups = append(st.Groups, control.Group{Group: 1, Namespace: true, Unavailable: true})
	if !strings.Contains(scrape(t, g), "\ndfs_serving 0\n") {
		t.Error("the node counts as serving while the group of the namespace is down")
	}
	if t.Failed() {
		t.Log(got)
	}

	g.status = func(context.Context) (*control.Status, error) { return nil, errs.New(errs.Unavailable, "stopping") }
	if _, err := testutil.CollectAndLint(g); err == nil {
		t.Error("the scrape succeeded although the status failed")
	}
}

func TestBackupMetrics(t *testing.T) {
	o := healthy(0)
	o.Backup = &control.Backup{
		BackupSettings: control.BackupSettings{Interval: time.Minute},
		Latest:         hlc.Timestamp(7 * time.Second), Age: 90 * time.Second, Bytes: 1000, FailingSince: 1,
		Full: &control.BackupProgress{Copied: 20, Total: 50}, Gaps: make([]control.BackupGap, 2),
	}
	got := scrape(t, o.collector())
	for _, want := range []string{
		"age_seconds 90", "timestamp_seconds 7", "late_after_seconds 300", "bytes 1000", "failing 1",
		"expire_failing 0", "gaps 2", "full_copied_bytes 20", "full_estimated_bytes 50",
	} {
		if !strings.Contains(got, "\ndfs_backup_"+want+"\n") {
			t.Errorf("missing: dfs_backup_%s", want)
		}
	}
	if o.Phase = control.Waiting; strings.Contains(scrape(t, o.collector()), "dfs_backup_") {
		t.Error("a node that does not serve reports on the backup")
	}
}

// scrape returns the collector's metrics in the text exposition format.
func scrape(t *testing.T, c prometheus.Collector) string {
	t.Helper()
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(c)
	answer := httptest.NewRecorder()
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(answer, httptest.NewRequest("GET", "/metrics", nil))
	return answer.Body.String()
}

// A running node exports the use of its quotas, and the calls that they have made fail.
func TestQuotaMetrics(t *testing.T) {
	c := mountConfig(t)
	c.Metrics = testenv.FreeAddress(t)
	l := startNode(t, c)
	defer l.release()
	dir := filepath.Join(c.Mount, "project")
	must(t, os.Mkdir(dir, 0o700))
	target, err := mountcall.ResolveDir(dir)
	must(t, err)
	request := mountcall.SetQuotaRequest{Path: target.Path, Files: new(uint64(2))}
	_, err = mountcall.SetQuota.Do(t.Context(), target.Mount, request)
	must(t, err)
	must(t, os.Mkdir(filepath.Join(dir, "second"), 0o700))
	if err := os.Mkdir(filepath.Join(dir, "third"), 0o700); !errors.Is(err, syscall.EDQUOT) {
		t.Fatal(err)
	}
	response, err := http.Get("http://" + c.Metrics + "/metrics")
	must(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	must(t, err)
	for _, want := range []string{
		`dfs_quota_used_ratio{path="/project",resource="files"} 1`, `dfs_requests_failed_total{error="EDQUOT"} 1`,
		"dfs_health 0",
	} {
		if !strings.Contains(string(text), "\n"+want+"\n") {
			t.Errorf("missing: %s", want)
		}
	}
}
