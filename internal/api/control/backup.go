package control

import (
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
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
}

// Backup is the state of a cluster's backup. Timestamps are in Unix nanoseconds.
type Backup struct {
	BackupSettings
	Created hlc.Timestamp `json:"created"` // when dfs backup init ran

	// Latest is the newest moment that can be restored, or 0 until the first full backup is complete.
	Latest hlc.Timestamp `json:"latest"`
	// Age is the time since Latest or, while that is 0, since Created.
	Age time.Duration `json:"age"`

	Chain  hlc.Timestamp `json:"chain,omitempty"` // when the chain with Latest began, which is also its name
	Rounds int           `json:"rounds"`          // complete rounds of that chain
	Bytes  int64         `json:"bytes"`           // what that chain takes in the store

	Full    *BackupProgress `json:"full,omitempty"` // a full backup that is under way
	Pending int64           `json:"pending_bytes"`  // uploaded so far by the next round, before compression

	Error        string        `json:"error,omitempty"`         // why the last attempt has failed, until one succeeds
	FailingSince hlc.Timestamp `json:"failing_since,omitempty"` // when attempts began to fail, or 0
	Halted       bool          `json:"halted,omitempty"`        // another cluster writes to the target; see Error
	PruneError   string        `json:"prune_error,omitempty"`   // why expired chains could not be deleted

	Blocked []BackupAccess `json:"blocked,omitempty"` // nodes that cannot use the target, by ID
	Gaps    []BackupGap    `json:"gaps,omitempty"`    // the latest few that are within Keep, oldest first
}

// BackupProgress describes a full backup. Sizes are in bytes before compression.
type BackupProgress struct {
	Began  hlc.Timestamp `json:"began"`
	Copied int64         `json:"copied_bytes"`
	Total  int64         `json:"total_bytes"` // an estimate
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
