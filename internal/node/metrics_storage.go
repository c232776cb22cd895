package node

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"dfs/internal/api/control"
	"dfs/internal/fs/usage"
	"dfs/internal/node/maintenance"
)

var (
	metricCorrupt    = metric("corrupt_records_total", "Records on this node that have failed verification.")
	metricRepaired   = metric("repaired_records_total", "Corrupt records that were rewritten from another replica.")
	metricUnrepaired = metric("unrepaired_records", "Corrupt records of which no other replica has sent a good copy.")
	metricRebuilds   = metric("replica_rebuilds_total",
		"Replicas on this node that were damaged beyond single records.")
	metricScrubbed = metric("scrub_timestamp_seconds",
		"Since when every replica on this node has completed a scrub; 0 if one never has.")
	metricScrubDue = metric("scrub_due_timestamp_seconds",
		"When the next scheduled scrub begins, or when the present one began.")
	metricScrubLeft = metric("scrub_remaining_bytes", "Bytes of the logs that the scheduled scrub has yet to read.")

	metricThinned = metric("history_thinned_bytes", "History that was discarded early to meet a budget.")
	metricThinAt  = metric("history_thinned_timestamp_seconds", "When that last happened, or 0.")
	metricRefused = metric("history_refused_producers",
		"Users and quota directories whose writes fail because of a budget.")
	metricQuota = metric("quota_used_ratio",
		"Used fraction of a quota's bytes, files or metadata. Only the fullest 1000 quotas are listed.",
		"path", "resource")

	storageMetrics = []*prometheus.Desc{
		metricCorrupt, metricRepaired, metricUnrepaired, metricRebuilds, metricScrubbed,
		metricScrubDue, metricScrubLeft,
		metricThinned, metricThinAt, metricRefused, metricQuota,
	}
)

// collectScrub emits the metrics of corruption, repair and scrubbing.
func collectScrub(s *control.ScrubStatus, gauge, counter func(*prometheus.Desc, float64, ...string)) {
	if s == nil {
		return
	}
	counter(metricCorrupt, float64(s.Corrupt))
	counter(metricRepaired, float64(s.Repaired))
	counter(metricRebuilds, float64(s.Rebuilds))
	gauge(metricUnrepaired, float64(s.Unrepaired))
	gauge(metricScrubbed, float64(max(0, s.Finished.Unix())))
	gauge(metricScrubLeft, float64(s.Remaining))
	if !s.Due.IsZero() {
		gauge(metricScrubDue, float64(s.Due.Unix()))
	}
}

const maxQuotaSeries = 1000

// collectAccounts emits the metrics of quotas and history budgets, unless a is nil.
func collectAccounts(a *maintenance.Accounts, gauge func(*prometheus.Desc, float64, ...string)) {
	if a == nil {
		return
	}
	gauge(metricThinned, float64(a.Thinned))
	gauge(metricThinAt, time.Duration(a.ThinnedAt).Seconds())
	gauge(metricRefused, float64(a.Refused))

	ratios := func(q usage.Quota) map[string]float64 {
		all := map[string]float64{}
		add := func(resource string, used, limit uint64) {
			if limit > 0 {
				all[resource] = float64(used) / float64(limit)
			}
		}
		if !q.Partial {
			add("bytes", q.Bytes, q.Limits.Bytes)
		}
		add("files", q.Files, q.Limits.Files)
		add("metadata", q.Metadata, q.MetadataLimit)
		return all
	}
	type quota struct {
		path    string
		ratios  map[string]float64
		fullest float64
	}
	var quotas []quota
	for _, q := range a.Quotas {
		entry := quota{path: strings.ToValidUTF8("/"+strings.TrimPrefix(q.Place.String(), "/"), "?"), ratios: ratios(q)}
		for _, ratio := range entry.ratios {
			entry.fullest = max(entry.fullest, ratio)
		}
		quotas = append(quotas, entry)
	}
	slices.SortStableFunc(quotas, func(a, b quota) int { return cmp.Compare(b.fullest, a.fullest) })
	listed := map[string]bool{} // a duplicate would fail the whole scrape
	for _, q := range quotas[:min(len(quotas), maxQuotaSeries)] {
		if !listed[q.path] {
			for resource, ratio := range q.ratios {
				gauge(metricQuota, ratio, q.path, resource)
			}
		}
		listed[q.path] = true
	}
}
