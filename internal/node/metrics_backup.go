package node

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"dfs/internal/api/control"
)

var (
	metricBackupAge = metric("backup_age_seconds",
		"Time since the newest moment in the backup or, until there is one, since dfs backup init.")
	metricBackupLatest = metric("backup_timestamp_seconds",
		"The newest moment in the backup; 0 until the first full backup is complete.")
	metricBackupLate    = metric("backup_late_after_seconds", "The age beyond which the backup counts as late.")
	metricBackupBytes   = metric("backup_bytes", "Space that the newest complete chain takes in the target.")
	metricBackupFailing = metric("backup_failing", "1 from a failed attempt to back up until one succeeds.")
	metricBackupExpire  = metric("backup_expire_failing", "1 while expired chains cannot be deleted.")
	metricBackupGaps    = metric("backup_gaps", "Recent periods whose history was thinned before it was backed up.")
	metricBackupCopied  = metric("backup_full_copied_bytes", "What a running full backup has copied, uncompressed.")
	metricBackupTotal   = metric("backup_full_estimated_bytes", "What a running full backup copies in all.")

	backupMetrics = []*prometheus.Desc{
		metricBackupAge, metricBackupLatest, metricBackupLate, metricBackupBytes, metricBackupFailing,
		metricBackupExpire, metricBackupGaps, metricBackupCopied, metricBackupTotal,
	}
)

// collectBackup emits the metrics of the backup, if there is one.
func collectBackup(st *control.Status, gauge func(*prometheus.Desc, float64, ...string)) {
	b := st.Backup
	if b == nil || st.Phase != control.Serving { // a node that is cut off does not see the backup advance
		return
	}
	gauge(metricBackupAge, b.Age.Seconds())
	gauge(metricBackupLatest, time.Duration(b.Latest).Seconds())
	gauge(metricBackupLate, b.LateAfter().Seconds())
	gauge(metricBackupBytes, float64(b.Bytes))
	gauge(metricBackupFailing, boolValue(b.FailingSince != 0 || b.Halted))
	gauge(metricBackupExpire, boolValue(b.ExpireError != ""))
	gauge(metricBackupGaps, float64(len(b.Gaps)))
	if b.Full != nil {
		gauge(metricBackupCopied, float64(b.Full.Copied))
		gauge(metricBackupTotal, float64(b.Full.Total))
	}
}
