package mountcall

import (
	"time"

	"dfs/internal/api/control"
	"dfs/internal/fs/usage"
)

// Usage asks about the space at and below a path. The places in the reply are relative to Mount.Dir.
var Usage = Call[UsageRequest, usage.Report]{Method: "usage", Repeatable: true}

// UsageRequest is the request of Usage. The mount fills in the caller and the inodes of Query.
type UsageRequest struct {
	Path  string // a directory; for usage.TopicTree also a file, or a deleted entry of a directory
	Query usage.Query
}

// SetExcluded leaves a directory out of the backup or includes it again, and returns once that is durable.
var SetExcluded = Call[SetExcludedRequest, struct{}]{Method: "set-excluded"}

// SetExcludedRequest is the request of SetExcluded.
type SetExcludedRequest struct {
	Path     string
	Excluded bool
}

// SetKeep sets or removes the keep rule of a directory, and returns once that is durable.
var SetKeep = Call[SetKeepRequest, SetKeepReply]{Method: "set-keep"}

// SetKeepRequest is the request of SetKeep. See retain.SetKeep for the fields and the rights.
type SetKeepRequest struct {
	Path    string
	Keep    time.Duration
	Remove  bool
	Consent control.Consent
}

// SetKeepReply is the reply of SetKeep.
type SetKeepReply struct {
	control.Decision
	Estimate usage.Report // the answer to usage.TopicPreview, unless the rule was applied
}

// SetQuota changes or removes the quota of a directory, and returns once that is durable. Only root
// and the user that runs the mount may call it.
var SetQuota = Call[SetQuotaRequest, SetQuotaReply]{Method: "set-quota"}

// SetQuotaRequest is the request of SetQuota. See namespace.Limits for the limits; nil leaves one as
// it is.
type SetQuotaRequest struct {
	Path                  string
	Bytes, Files, History *uint64
	Remove                bool
	Consent               control.Consent
}

// SetQuotaReply is the reply of SetQuota.
type SetQuotaReply struct {
	control.Decision
	BudgetLoss *control.BudgetLoss // nil unless the directory's history exceeds its new budget
}
