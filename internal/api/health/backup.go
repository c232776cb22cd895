package health

import (
	"fmt"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hlc"
)

// backupFaults returns the faults of the backup, or that of an unfinished restore. Gaps and chains that cannot
// be deleted are none: the newest moment is safe, and nothing that an operator does can close a gap.
func (c cluster) backupFaults() (faults []control.Fault) {
	b := c.Backup
	switch {
	case c.Restoring:
		return []control.Fault{{Kind: Restoring}}
	case b == nil || c.Phase != control.Serving: // a node that is cut off does not see the backup advance
		return nil
	case b.Halted:
		fault := control.Fault{Kind: BackupHalted, Detail: b.Error}
		if b.FailingSince != 0 {
			fault.Since = b.FailingSince.Time()
		}
		return []control.Fault{fault}
	}
	if b.Damaged {
		faults = append(faults, control.Fault{Kind: BackupDamaged, Detail: b.Damage})
	}
	if g := b.GivenUp; g != nil && g.NoRoom {
		faults = append(faults, control.Fault{Kind: BackupNoRoom, Since: g.Ended.Time(), Detail: g.Error})
	}
	if b.Checked.Stuck {
		faults = append(faults, control.Fault{Kind: BackupUnchecked, Detail: b.Checked.Error})
	}
	for _, a := range b.Blocked {
		if c.node(a.Node).Connected {
			faults = append(faults, control.Fault{Kind: BackupBlocked, Node: a.Node, Detail: a.Error})
		}
	}
	if over := c.backupIdle() - b.LateAfter(); over > 0 {
		faults = append(faults, control.Fault{Kind: BackupLate, Since: c.Now.Add(-over), Detail: b.Error})
	}
	return faults
}

// backupIdle returns for how long the backup is known not to have advanced. The first full backup may take
// days, so its age says nothing once it has copied something.
func (c cluster) backupIdle() (idle time.Duration) {
	b := c.Backup
	if b.Latest != 0 || b.Full == nil {
		return b.Age
	}
	if b.Full.Copied == 0 {
		idle = c.Now.Sub(b.Full.Began.Time())
	}
	if b.FailingSince != 0 {
		idle = max(idle, c.Now.Sub(b.FailingSince.Time()))
	}
	return idle
}

func (c cluster) explainBackupLate(control.Fault) (summary, next string) {
	b := c.Backup
	switch {
	case b.Latest != 0:
		summary = fmt.Sprintf("the backup is %s behind", hlc.FormatSpan(b.Age.Round(time.Second)))
	case b.FailingSince != 0:
		summary = "the first full backup keeps failing, so nothing can be restored yet"
	default:
		summary = "the first full backup has copied nothing, so nothing can be restored yet"
	}
	switch {
	case b.FailingSince != 0:
		return summary, "It keeps trying, and continues where it has stopped. dfs backup status has the error."
	case b.Limit > 0:
		return summary, "See its progress with dfs backup status. If it cannot keep up, raise its limit with " +
			"dfs backup set."
	}
	return summary, "See its progress with dfs backup status, and check the network to its target."
}
