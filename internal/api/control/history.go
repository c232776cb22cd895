package control

import (
	"fmt"
	"math"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Unlimited is a history budget that is never exceeded.
const Unlimited = math.MaxInt64

// History is the space that history takes. Sizes are estimates, in bytes of one replica.
type History struct {
	Bytes     int64      `json:"bytes"`
	Snapshots int64      `json:"snapshot_bytes"` // the part of Bytes that snapshots hold
	Budget    int64      `json:"budget"`
	Automatic bool       `json:"automatic"` // Budget follows the free space
	Producers []Producer `json:"producers"` // the heaviest, in descending order

	Directories []KeepRule `json:"directories"` // those with their own retention, by path
}

// KeepRule is the retention of a directory.
type KeepRule struct {
	Path  string        `json:"path"`
	Keep  time.Duration `json:"keep"`  // 0 for none; math.MaxInt64 for the cluster's policy
	UID   uint32        `json:"uid"`   // set the rule; unless that is root, it covers only this user's files
	Since hlc.Timestamp `json:"since"` // when it was set
}

// Producer is the history of a quota directory, or of a user's files outside of quota directories.
type Producer struct {
	Quota ids.Quota `json:"quota,omitempty"`
	Path  string    `json:"path,omitempty"` // empty if the quota was removed
	UID   *uint32   `json:"uid,omitempty"`  // nil for a quota directory

	Bytes     int64         `json:"bytes"`
	Snapshots int64         `json:"snapshot_bytes"`
	Budget    int64         `json:"budget,omitempty"` // of a quota directory
	Thinned   int64         `json:"thinned_bytes"`    // discarded so far to meet a budget
	ThinnedAt hlc.Timestamp `json:"thinned_at,omitempty"`
	Refused   bool          `json:"refused"` // writes fail because Snapshots or Fragments exceed a budget

	Fragments int64 `json:"fragment_bytes,omitempty"` // overwritten, but in blocks that are still in use

	Logged  int64 `json:"logged_bytes,omitempty"` // long names and extended attributes written recently
	LogFull bool  `json:"log_full,omitempty"`     // more of them may fail because Logged is at the budget
}

// Name identifies the producer in messages.
func (p Producer) Name() string {
	switch {
	case p.UID != nil:
		return fmt.Sprintf("uid %d", *p.UID)
	case p.Path == "":
		return fmt.Sprintf("removed quota %d", p.Quota)
	}
	return p.Path
}

// RetentionRequest is the argument of SetRetention. A nil field leaves its setting unchanged.
type RetentionRequest struct {
	All, Hourly, Daily *time.Duration // as in Policy
	Budget             *uint64        // in bytes; 0 for the automatic budget
	Consent            Consent
}

// ChangesPolicy reports whether the request sets a part of the policy.
func (r RetentionRequest) ChangesPolicy() bool {
	return r.All != nil || r.Hourly != nil || r.Daily != nil
}

// RetentionReply is the result of SetRetention.
type RetentionReply struct {
	Decision
	Policy     Policy      // with the changes of the request
	PolicyLoss *PolicyLoss // nil unless Policy is shorter than the present policy
	BudgetLoss *BudgetLoss // nil unless the history may exceed the new budget
}

// PolicyLoss is what a shorter policy discards at once.
type PolicyLoss struct {
	Old         Policy
	From        hlc.Timestamp // from when on every moment is still kept; 0 if that does not change
	Moments     int           // hourly and daily moments that are discarded
	First, Last hlc.Timestamp // the oldest and the newest of those moments
}

// BudgetLoss describes history that exceeds a new budget. Sizes are bytes of one replica.
type BudgetLoss struct {
	History int64
	Budget  int64 // 0 for the automatic budget, which follows the free space
}
