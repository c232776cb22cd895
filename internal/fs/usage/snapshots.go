package usage

import (
	"cmp"
	"context"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// Snapshots answers TopicSnapshots without sizes. It reads nothing of the files.
func (f *Finder) Snapshots() (all []Snapshot) {
	var found []retain.SnapshotInfo
	if f.q.Below {
		found = slices.DeleteFunc(retain.AllSnapshots(f.names), func(s retain.SnapshotInfo) bool {
			return slices.Contains(f.above, s.Dir)
		})
	}
	for _, dir := range f.above[:slices.Index(f.above, f.q.Root)+1] {
		if dir == f.q.Dir || f.q.Above {
			found = append(found, namespace.ListedSnapshots(f.names, f.q.Root, dir)...)
		}
	}
	for _, s := range found {
		if s.Dir == ids.RootIno {
			s.Dir = f.q.Root
		}
		if dir, _ := namespace.Stat(f.names, s.Dir); s.Attr.Mode == 0 {
			s.Attr.UID = dir.UID
		}
		if f.q.Protected && !s.Attr.Protected() {
			continue
		}
		place, ok := f.Find(s.Dir)
		if rights, _ := f.rights(s.Dir); ok && rights == mayList {
			all = append(all, Snapshot{Place: place, Name: []byte(s.Name), At: s.At, UID: s.Attr.UID})
		}
	}
	slices.SortFunc(all, func(a, b Snapshot) int { return cmp.Compare(a.At, b.At) })
	return all
}

// MeasureSnapshots adds the sizes to the result of Finder.Snapshots. Like the figures of df, they include
// the files of all users, so the graph must be that of Root. It fails if ctx ends or the index fails.
func (g *Graph) MeasureSnapshots(ctx context.Context, q Query, all []Snapshot) error {
	counts := func(Share) bool { return true }
	if q.Root != ids.RootIno { // of a snapshot of the whole filesystem, the mount learns only its own part
		b := g.newTree(ctx, Query{Root: q.Root, Dir: q.Dir}, false)
		counts = func(s Share) bool {
			return retain.SnapshotAt(g.names, s.Snapshot) != ids.RootIno || b.placeShare(s) != nowhere
		}
	}
	for _, s := range g.shares {
		i, ok := slices.BinarySearchFunc(all, s.Snapshot, func(a Snapshot, at hlc.Timestamp) int {
			return cmp.Compare(a.At, at)
		})
		if ok && counts(s) {
			all[i].Exclusive += s.Bytes
			if !slices.ContainsFunc(s.Holders, func(h holder) bool { return h.reason() != inSnapshot }) {
				all[i].Frees += s.Bytes
			}
		}
	}
	return cmp.Or(ctx.Err(), g.x.Err())
}
