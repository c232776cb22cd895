package control

import (
	"cmp"
	"slices"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
	"dfs/shards/placement"
)

// BackupSettings configures the backup of a cluster. Durations are in nanoseconds in JSON.
type BackupSettings struct {
	Target     string        `json:"target"`             // s3://BUCKET/PREFIX or an absolute directory
	Endpoint   string        `json:"endpoint,omitempty"` // URL of the S3 server, unless that is Amazon's
	Recipients []string      `json:"recipients"`         // public keys of age
	Interval   time.Duration `json:"interval"`           // from one round to the next
	Keep       time.Duration `json:"keep"`               // how long a moment stays at least; may be retention.Forever
	Renew      time.Duration `json:"renew,omitempty"`    // the age at which a chain is replaced; 0 for no limit
	Limit      int64         `json:"limit,omitempty"`    // bytes per second for the whole cluster; 0 for no limit
	Check      time.Duration `json:"check,omitempty"`    // the time in which each object is read back; 0 for never
}

// Backup is the state of a cluster's backup. Timestamps are in Unix nanoseconds.
type Backup struct {
	BackupSettings
	Created hlc.Timestamp `json:"created"` // when dfs backup init ran

	// Latest is the newest moment that can be restored, or 0 until the first full backup is complete.
	Latest hlc.Timestamp `json:"latest"`
	// Unchanged, unless it is 0, is a later moment up to which nothing has changed. The target does not say so yet,
	// because it is under object lock, where an idle cluster writes rarely.
	Unchanged hlc.Timestamp `json:"unchanged,omitempty"`
	// Age is the time since the latest of Unchanged, Latest and Created.
	Age time.Duration `json:"age"`

	Chain  hlc.Timestamp `json:"chain,omitempty"` // when the chain with Latest began, which is also its name
	Rounds int           `json:"rounds"`          // complete rounds of that chain
	Bytes  int64         `json:"bytes"`           // what the rows and data of that chain take in the store

	Full    *BackupProgress `json:"full,omitempty"` // a full backup that is under way
	Pending int64           `json:"pending_bytes"`  // uploaded so far by the next round, before compression

	GivenUp *BackupGivenUp `json:"given_up,omitempty"` // the last full backup, if it was given up
	// NeedsOldKey is set if a recipient was added after the current chain began, and so can read none of its moments.
	NeedsOldKey bool          `json:"needs_old_key,omitempty"`
	Checked     BackupChecked `json:"checked"`

	Error        string        `json:"error,omitempty"`         // why the last attempt has failed, until one succeeds
	FailingSince hlc.Timestamp `json:"failing_since,omitempty"` // when attempts began to fail, or 0
	Halted       bool          `json:"halted,omitempty"`        // another cluster writes to the target; see Error
	ExpireError  string        `json:"expire_error,omitempty"`  // why expired chains could not be deleted

	// Damaged is set if a check has found an object of the current chain missing or altered, which Damage names. No
	// earlier chain expires then.
	Damaged bool   `json:"damaged,omitempty"`
	Damage  string `json:"damage,omitempty"`

	Blocked []BackupAccess `json:"blocked,omitempty"` // nodes that cannot use the target, by ID
	Gaps    []BackupGap    `json:"gaps,omitempty"`    // the latest few that are within Keep, oldest first

	LeftOut []string `json:"left_out,omitempty"` // the result of ListExcluded; only dfs backup status sets it
}

// BackupProgress describes a full backup. Sizes are in bytes before compression.
type BackupProgress struct {
	Began  hlc.Timestamp `json:"began"`
	Copied int64         `json:"copied_bytes"`
	Total  int64         `json:"total_bytes"` // an estimate
}

// BackupGivenUp describes a full backup that has ended before it was complete. The chain before it goes on.
type BackupGivenUp struct {
	Began  hlc.Timestamp `json:"began"`
	Ended  hlc.Timestamp `json:"ended"`
	NoRoom bool          `json:"no_room,omitempty"` // the target was full; otherwise a user has cancelled it
	Error  string        `json:"error,omitempty"`   // of the target
}

// BackupChecked says how far the scheduled check of the current chain is. Backup.Damage has what it finds. The
// timestamps are 0 until the check has been through the chain once.
type BackupChecked struct {
	Present hlc.Timestamp `json:"present"`         // each object from before this time was since found to exist
	Intact  hlc.Timestamp `json:"intact"`          // the same for its checksum
	Error   string        `json:"error,omitempty"` // why the check does not get on
	Stuck   bool          `json:"stuck,omitempty"` // the check keeps failing, although the uploads work
	// Archived says that Present and Intact do not cover all objects, because some are archived.
	Archived bool `json:"archived,omitempty"`
}

// BackupAccess says why a node cannot use the target. The backup stalls if that node comes to lead a group.
type BackupAccess struct {
	Node  ids.NodeID `json:"node"`
	Error string     `json:"error"`
}

// A BackupGap is a period whose history the cluster had thinned before it could be uploaded. The backup has
// only its snapshots, and the hourly and daily moments.
type BackupGap struct {
	After  hlc.Timestamp `json:"after"`
	Before hlc.Timestamp `json:"before"`
}

// LateAfter returns the Age beyond which the backup counts as late: five intervals, and at least a minute.
func (s BackupSettings) LateAfter() time.Duration { return max(5*s.Interval, time.Minute) }

// AddsRecipient reports whether s has a recipient that old lacks.
func (s BackupSettings) AddsRecipient(old BackupSettings) bool {
	return slices.ContainsFunc(s.Recipients, func(key string) bool { return !slices.Contains(old.Recipients, key) })
}

// BackupChange is the argument of SetBackup. A setting whose field is nil stays as it is.
type BackupChange struct {
	Recipients                   []string
	Interval, Keep, Renew, Check *time.Duration
	Limit                        *int64
	Consent                      Consent
}

// Apply returns s with the change.
func (c BackupChange) Apply(s BackupSettings) BackupSettings {
	if c.Recipients != nil {
		s.Recipients = c.Recipients
	}
	s.Interval = *cmp.Or(c.Interval, &s.Interval)
	s.Keep = *cmp.Or(c.Keep, &s.Keep)
	s.Renew = *cmp.Or(c.Renew, &s.Renew)
	s.Check = *cmp.Or(c.Check, &s.Check)
	s.Limit = *cmp.Or(c.Limit, &s.Limit)
	return s
}

// BackupChangeReply is the result of SetBackup.
type BackupChangeReply struct {
	Decision
	Old, New BackupSettings // without and with the change
}

// The commands for the backup.
var (
	// InitBackup starts a backup.
	InitBackup = Command[BackupSettings, rpc.None]{"backup-init", LongTimeout, true}
	// SetBackup changes its settings, other than the target.
	SetBackup = Command[BackupChange, BackupChangeReply]{"backup-set", LongTimeout, true}
	// SyncBackup asks for a round now or, if its argument is true, for a full backup.
	SyncBackup = Command[bool, BackupSync]{"backup-sync", LongTimeout, true}
	// AwaitBackup returns the state of the backup when it has changed, has reached its argument, or after a second.
	AwaitBackup = Command[BackupSync, *Backup]{"backup-await", Timeout, false}
	// ReportBackupDamage records the result of a check, and returns the chain's Backup.Damage after that.
	ReportBackupDamage = Command[BackupDamage, string]{"backup-damage", LongTimeout, true}
	// ListExcluded returns the directories that the backup leaves out, as paths from the root of the filesystem.
	ListExcluded = Command[rpc.None, []string]{"backup-excluded", Timeout, false}
	// CancelBackup gives up the full backup that is under way, or accepts that the last one did not fit.
	CancelBackup = Command[rpc.None, rpc.None]{"backup-cancel", LongTimeout, true}
	// StopBackup ends the backup.
	StopBackup = Command[rpc.None, rpc.None]{"backup-stop", LongTimeout, true}
)

// A BackupDamage is the result of a check of a chain.
type BackupDamage struct {
	Chain     hlc.Timestamp
	Problem   string // "" if the check has found none
	Decrypted bool   // the check had the key
}

// A BackupSync is what SyncBackup has asked for.
type BackupSync struct {
	Latest hlc.Timestamp // the least Backup.Latest
	Chain  hlc.Timestamp // the least Backup.Chain
}

// Reached reports whether a backup has done that.
func (s BackupSync) Reached(b *Backup) bool { return b.Latest >= s.Latest && b.Chain >= s.Chain }

// The commands that restore a backup, in the order of their use.
var (
	// CheckRestore fails unless the cluster is empty and has a number of data shards, and otherwise returns its time.
	CheckRestore = Command[int, hlc.Timestamp]{"restore-check", LongTimeout, false}
	// SurveyRestore returns the groups, and the room on their disks.
	SurveyRestore = Command[rpc.None, placement.Site]{"restore-survey", LongTimeout, false}
	// BeginRestore makes the cluster stop serving until FinishRestore, and gives each subgroup an owner. It returns
	// the move for group.Step.
	BeginRestore = Command[[]ids.Group, uint64]{"restore-begin", LongTimeout, true}
	// Import adds rows and data. It may be repeated.
	Import = Command[ImportRequest, rpc.None]{"restore-import", LongTimeout, false}
	// FinishRestore returns when the cluster serves what was imported.
	FinishRestore = Command[FinishRestoreRequest, rpc.None]{"restore-finish", LongTimeout, true}
	// CancelRestore calls off a restore, and returns when the cluster serves an empty filesystem.
	CancelRestore = Command[rpc.None, rpc.None]{"restore-cancel", LongTimeout, true}
	// RestorePhase returns the phase of the restore, or "" if there is none.
	RestorePhase = Command[rpc.None, placement.Phase]{"restore-phase", Timeout, false}
)

// An ImportRequest has an encoded group.Import and its data.
type ImportRequest struct {
	Group      ids.Group
	Sub        ids.Subgroup
	Step, Data []byte
}

// A FinishRestoreRequest describes what was imported.
type FinishRestoreRequest struct {
	Move    uint64
	Imports []uint64      // how many each subgroup has had
	Born    hlc.Timestamp // the beginning of the restored history
}
