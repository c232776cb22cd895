package metrics

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"dfs/internal/api/control"
	"dfs/internal/host/mount"
)

var (
	health      = New("health", "The verdict of dfs status: 0 for ok, 1 for degraded, 2 for unavailable.")
	clockJump   = New("clock_jump_seconds", "Size of a jump of the system clock that the process has not followed.")
	clockLead   = New("clock_lead_seconds", "How far timestamps are ahead of the corrected system clock.")
	leases      = New("leases", "Directories that the mount caches under a lease.")
	revocations = New("lease_revocations_total", "Calls that have waited for a lease whose holder did not answer.")
	requests    = New("request_duration_seconds", "Latency of FUSE requests, by type.", "request")
	failed      = New("requests_failed_total",
		"FUSE requests that have failed for a reason other than the state of the files, by error.", "error")
	losses = New("losses_total",
		"Occasions on which calls that had returned may have been lost, since the mount's machine has started. "+
			"client is empty for the process's own mount; a node also reports the clients whose home it is.", "client")
	lastLoss = New("last_loss_timestamp_seconds", "When a mount noticed its latest loss.", "client")
)

// Common lists the metrics that Scrape.Common and Scrape.Losses emit.
var Common = []*prometheus.Desc{health, clockJump, clockLead, leases, revocations, requests, failed, losses, lastLoss}

// Common emits the metrics that nodes and clients share.
func (s Scrape) Common(st *control.Status, stats mount.Stats) {
	verdicts := []control.Verdict{control.OK, control.Degraded, control.Unavailable}
	s.Gauge(health, float64(slices.Index(verdicts, st.Health.Verdict)))
	s.Gauge(clockJump, st.Clock.Jump.Seconds())
	s.Gauge(clockLead, st.Clock.Lead.Seconds())
	s.Gauge(leases, float64(st.Leases.Held))
	s.Counter(revocations, float64(st.Leases.Revocations))
	s.Losses(st.Losses, "")
	for name, count := range stats.Failures {
		s.Counter(failed, float64(count), name)
	}
	for _, r := range stats.Requests {
		s <- prometheus.MustNewConstHistogram(requests, r.Count, r.Total.Seconds(), r.Buckets, r.Name)
	}
}

// Losses emits the losses of a mount. client is its number, or "" for the mount of this process.
func (s Scrape) Losses(l control.Losses, client string) {
	s.Counter(losses, float64(l.Count), client)
	if l.Count > 0 {
		s.Gauge(lastLoss, float64(l.Latest.Unix()), client)
	}
}
