package mountcall

import (
	"time"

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
var SetKeep = Call[SetKeepRequest, struct{}]{Method: "set-keep"}

// SetKeepRequest is the request of SetKeep. See namespace.SetKeep for the fields and the rights.
type SetKeepRequest struct {
	Path   string
	Keep   time.Duration
	Remove bool
}

// SetQuota changes or removes the quota of a directory, and returns once that is durable. Only root
// and the user that runs the mount may call it.
var SetQuota = Call[SetQuotaRequest, struct{}]{Method: "set-quota"}

// SetQuotaRequest is the request of SetQuota. See namespace.Limits for the limits; nil leaves one as
// it is.
type SetQuotaRequest struct {
	Path                  string
	Bytes, Files, History *uint64
	Remove                bool
}
