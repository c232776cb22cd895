package history

import (
	"context"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/usage"
)

// Quota describes the quota of a directory tree. A limit of 0 is none.
type Quota struct {
	Path          string `json:"path"` // ".." for any directory above Mount.Dir
	Bytes         uint64 `json:"bytes"`
	BytesLimit    uint64 `json:"bytes_limit"`
	Files         uint64 `json:"files"`
	FilesLimit    uint64 `json:"files_limit"`
	Metadata      uint64 `json:"metadata_bytes"` // of names, symlink targets and extended attributes
	MetadataLimit uint64 `json:"metadata_limit"`
	HistoryBudget uint64 `json:"history_budget"`     // in bytes; control.Unlimited if there is none
	Counting      bool   `json:"counting,omitempty"` // existing files are still being counted
	Partial       bool   `json:"partial,omitempty"`  // Bytes lacks the files of a group that is down
}

// Quotas returns, by path, the quota that applies to a directory and those below it that the caller
// may reach.
func Quotas(ctx context.Context, t mountcall.Target) ([]Quota, error) {
	report, err := askUsage(ctx, t, usage.Query{Topic: usage.TopicQuotas})
	all := []Quota{}
	for _, q := range report.Quotas {
		all = append(all, Quota{
			q.Place.String(), q.Bytes, q.Limits.Bytes, q.Files, q.Limits.Files, q.Metadata, q.MetadataLimit,
			q.HistoryBudget, q.Counting, q.Partial,
		})
	}
	return all, err
}

// SetQuota changes or removes the quota of a directory; change.Path is ignored. It fails with
// errs.NotPermitted for an ordinary user, and with errs.Invalid if no limit would be left.
func SetQuota(
	ctx context.Context, t mountcall.Target, change mountcall.SetQuotaRequest,
) (mountcall.SetQuotaReply, error) {
	change.Path = t.Path
	return callAtPresent(ctx, mountcall.SetQuota, t, change)
}
