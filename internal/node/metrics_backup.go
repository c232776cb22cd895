package node

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"dfs/internal/api/control"
)

var (
	metricBackupAge = metric("backup_age_seconds",
		"Time since the backup last had every change or, until then, since dfs backup init.")
	metricBackupLatest = metric("backup_timestamp_seconds",
		"The newest moment in the backup; 0 until the first full backup is complete.")
	metricBackupLate    = metric("backup_late_after_seconds", "The age beyond which the backup counts as late.")
	metricBackupBytes   = metric("backup_bytes", "Space that the newest complete chain takes in the target.")
	metricBackupFailing = metric("backup_failing", "1 from a failed attempt to back up until one succeeds.")
	metricBackupExpire  = metric("backup_expire_failing", "1 while expired chains cannot be deleted.")
	metricBackupGaps    = metric("backup_gaps", "Recent periods whose history was thinned before it was backed up.")
	metricBackupCopied  = metric("backup_full_copied_bytes", "What a running full backup has copied, uncompressed.")
	metricBackupTotal   = metric("backup_full_estimated_bytes", "What a running full backup copies in all.")

	metricBackupDamaged = metric("backup_damaged", "1 while an object of the current chain is missing or altered.")
	metricBackupPresent = metric("backup_check_present_timestamp_seconds",
		"When the last complete search for missing objects of the current chain began, or 0.")
	metricBackupIntact = metric("backup_check_intact_timestamp_seconds",
		"When the last complete check of the current chain's checksums began, or 0.")
	metricBackupCheck = metric("backup_check_failing", "1 while the scheduled check cannot read the target.")

	backupMetrics = []*prometheus.Desc{
		metricBackupAge, metricBackupLatest, metricBackupLate, metricBackupBytes, metricBackupFailing,
		metricBackupExpire, metricBackupGaps, metricBackupCopied, metricBackupTotal,
		metricBackupDamaged, metricBackupPresent, metricBackupIntact, metricBackupCheck,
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
	gauge(metricBackupDamaged, boolValue(b.Damaged))
	gauge(metricBackupPresent, time.Duration(b.Checked.Present).Seconds())
	gauge(metricBackupIntact, time.Duration(b.Checked.Intact).Seconds())
	gauge(metricBackupCheck, boolValue(b.Checked.Error != ""))
	if b.Full != nil {
		gauge(metricBackupCopied, float64(b.Full.Copied))
		gauge(metricBackupTotal, float64(b.Full.Total))
	}
}
