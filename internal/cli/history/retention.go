package history

import (
	"context"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/fs/usage"
)

// Retention returns the policy of the cluster, and the space and the rules of history as far as they
// concern a directory and the caller may see them. The path ".." stands for any directory above
// t.Mount.Dir.
func Retention(ctx context.Context, t mountcall.Target) (*control.Retention, *control.History, error) {
	report, err := askUsage(ctx, t, usage.Query{Topic: usage.TopicRetention})
	return report.Retention, report.History, err
}

// A KeepChange sets how long a directory keeps replaced versions, or removes that rule.
type KeepChange struct {
	Keep    time.Duration // 0 for none; retention.Forever for the cluster's policy
	Remove  bool
	Consent control.Consent
}

// A KeepOutcome is the result of SetKeep.
type KeepOutcome struct {
	control.Decision
	Preview *KeepPreview // nil if the change was applied
}

// SetKeep changes the rule of a directory. It fails with errs.NotPermitted unless the caller is root,
// or owns the directory and the present rule is not root's.
func SetKeep(ctx context.Context, t mountcall.Target, c KeepChange) (KeepOutcome, error) {
	req := mountcall.SetKeepRequest{Path: t.Path, Keep: c.Keep, Remove: c.Remove, Consent: c.Consent}
	reply, err := callAtPresent(ctx, mountcall.SetKeep, t, req)
	outcome := KeepOutcome{Decision: reply.Decision}
	if err == nil && !reply.Applied {
		outcome.Preview = newKeepPreview(t, reply.Estimate)
	}
	return outcome, err
}

// SetExcluded leaves a directory out of the backup, or includes it again. It fails with errs.NotPermitted unless the
// caller is root, on a mount of the whole filesystem.
func SetExcluded(ctx context.Context, t mountcall.Target, excluded bool) error {
	_, err := callAtPresent(ctx, mountcall.SetExcluded, t, mountcall.SetExcludedRequest{Path: t.Path, Excluded: excluded})
	return err
}

// KeepPreview is what a KeepChange would discard at once. Sizes are bytes of one replica.
type KeepPreview struct {
	Files  int    `json:"files"`        // that lose versions
	Dirs   int    `json:"directories"`  // that lose versions
	Frees  int64  `json:"freed_bytes"`  // by discarding them
	Held   int64  `json:"held_bytes"`   // in those versions, but also in snapshots or other files
	Spared int    `json:"spared_files"` // have history that the rule does not cover
	Losses []Loss `json:"losses"`       // the Files that the caller may see, by path
}

// A Loss is a file that would lose versions.
type Loss struct {
	Path    string `json:"path"`
	Deleted bool   `json:"deleted,omitempty"`
	Frees   int64  `json:"freed_bytes"`
}

func newKeepPreview(t mountcall.Target, report usage.Report) *KeepPreview {
	p := report.Preview
	out := KeepPreview{p.Files, p.Dirs, p.Frees, p.Held, p.Spared, []Loss{}}
	for _, s := range slices.DeleteFunc(flattenTree(t.Path, report.Tree), func(s Space) bool { return !s.File }) {
		out.Losses = append(out.Losses, Loss{s.Path, s.Deleted, s.History})
	}
	return &out
}
