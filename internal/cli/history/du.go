package history

import (
	"cmp"
	"context"
	"path"
	"slices"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/usage"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// Space is the space at and below a path, in bytes of one replica before compression. Data that
// several files share counts once, for the oldest of them.
type Space struct {
	Path      string `json:"path"`
	Depth     int    `json:"depth"`          // 0 for the path that was measured
	File      bool   `json:"file,omitempty"` // not a directory
	Deleted   bool   `json:"deleted,omitempty"`
	Live      int64  `json:"live_bytes"`     // data of current files, without holes
	History   int64  `json:"history_bytes"`  // retained data and metadata that no current file has
	Snapshots int64  `json:"snapshot_bytes"` // the part of History that snapshots show
	Saved     int64  `json:"saved_bytes"`    // the part of Live and History that compression saves
}

// DuOptions selects the paths that Du lists. It counts everything below them regardless.
type DuOptions struct {
	Depth int  // levels below the target; negative for all
	Files bool // files as well as directories
}

// Du measures a directory or a file, which may have been deleted. As in du(1), each directory follows
// its contents; siblings are sorted by name. hidden is the number of directories that the caller may
// not list, which are not counted. Du fails with errs.NotFound and errs.AccessDenied.
func Du(ctx context.Context, t mountcall.Target, opts DuOptions) (all []Space, hidden int, err error) {
	report, err := askUsage(ctx, t, usage.Query{Topic: usage.TopicTree, Depth: opts.Depth, Files: opts.Files})
	if err != nil {
		return nil, 0, err
	}
	return flattenTree(t.Path, report.Tree), report.Tree.Hidden, nil
}

func askUsage(ctx context.Context, t mountcall.Target, q usage.Query) (usage.Report, error) {
	return callAtPresent(ctx, mountcall.Usage, t, mountcall.UsageRequest{Path: t.Path, Query: q})
}

// callAtPresent makes a call about a target that must not name a time. Errors name the target.
func callAtPresent[Req, Reply any](
	ctx context.Context, call mountcall.Call[Req, Reply], t mountcall.Target, req Req,
) (reply Reply, err error) {
	if err := requirePresent(t); err != nil {
		return reply, err
	}
	if reply, err = call.Do(ctx, t.Mount, req); err != nil {
		err = errs.Wrap(errs.KindOf(err), err, "%s", t.Abs())
	}
	return reply, err
}

// requirePresent fails if a target names a time.
func requirePresent(t mountcall.Target) error {
	if t.Time == "" {
		return nil
	}
	return hint.Add(errs.New(errs.ReadOnly, "%s at %s is a read-only historical path", t.Abs(), t.Time),
		"name it as it is now: %s", hint.Quote(t.Abs()))
}

// flattenTree returns the entries of a tree whose top has a path, each after its children.
func flattenTree(top string, tree *usage.Tree) (all []Space) {
	children := make([][]int, len(tree.Entries))
	for i, e := range tree.Entries[1:] {
		children[e.Parent] = append(children[e.Parent], i+1)
	}
	var visit func(i int, name string, depth int)
	visit = func(i int, name string, depth int) {
		slices.SortFunc(children[i], func(a, b int) int {
			return cmp.Or(slices.Compare(tree.Entries[a].Name, tree.Entries[b].Name), a-b)
		})
		for _, child := range children[i] {
			visit(child, path.Join(name, string(tree.Entries[child].Name)), depth+1)
		}
		e := tree.Entries[i]
		all = append(all, Space{name, depth, e.File, e.Deleted, e.Live, e.History, e.Snapshots, e.Saved})
	}
	visit(0, top, 0)
	return all
}
