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
	Keep   time.Duration // 0 for none; retention.Forever for the cluster's policy
	Remove bool
}

// SetKeep changes the rule of a directory. It fails with errs.NotPermitted unless the caller is root,
// or owns the directory and the present rule is not root's.
func SetKeep(ctx context.Context, t mountcall.Target, c KeepChange) error {
	req := mountcall.SetKeepRequest{Path: t.Path, Keep: c.Keep, Remove: c.Remove}
	_, err := callAtPresent(ctx, mountcall.SetKeep, t, req)
	return err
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

// PreviewKeep changes nothing, and fails like SetKeep.
func PreviewKeep(ctx context.Context, t mountcall.Target, c KeepChange) (KeepPreview, error) {
	report, err := askUsage(ctx, t, usage.Query{Topic: usage.TopicPreview, Keep: c.Keep, Remove: c.Remove})
	if err != nil {
		return KeepPreview{}, err
	}
	p := report.Preview
	out := KeepPreview{p.Files, p.Dirs, p.Frees, p.Held, p.Spared, []Loss{}}
	for _, s := range slices.DeleteFunc(flattenTree(t.Path, report.Tree), func(s Space) bool { return !s.File }) {
		out.Losses = append(out.Losses, Loss{s.Path, s.Deleted, s.History})
	}
	return out, nil
}
