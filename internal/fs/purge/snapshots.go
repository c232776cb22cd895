package purge

import (
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A snapshotFinder finds the snapshots that show an entry.
type snapshotFinder struct {
	x       *index.Index
	rules   retain.Rules
	own     map[ids.Ino][]retain.SnapshotInfo // by the directory of which they were taken
	showing map[ids.Ino][]retain.SnapshotInfo // by a directory that they show; filled on demand
}

func newSnapshotFinder(x *index.Index) snapshotFinder {
	names := x.At(ids.Namespace, hlc.Latest)
	f := snapshotFinder{
		x: x, rules: retain.RulesOf(names),
		own: map[ids.Ino][]retain.SnapshotInfo{}, showing: map[ids.Ino][]retain.SnapshotInfo{},
	}
	for _, s := range retain.AllSnapshots(names) {
		f.own[s.Dir] = append(f.own[s.Dir], s)
	}
	return f
}

// count returns the number of snapshots that show the contents of an entry, and the name of the newest.
func (f snapshotFinder) count(e namespace.Entry) (count int, name string) {
	if len(f.own) == 0 {
		return 0, ""
	}
	showing, known := f.showing[e.Dir]
	if !known {
		showing = f.appendShowing(nil, e.Dir, 0, hlc.Latest)
		f.showing[e.Dir] = showing
	}
	wasPurged := f.rules.Purged(e.Ino, e.Since) // which spares most files a lookup for each snapshot
	var newest hlc.Timestamp
	for _, s := range showing {
		if s.At < e.Since || s.At >= e.Until || wasPurged && f.rules.Purged(e.Ino, s.At) {
			continue
		}
		count++
		if s.At > newest {
			newest = s.At
			name = s.Name
		}
	}
	return count, name
}

// appendShowing appends the snapshots from [since, until) that show a directory. It follows each parent for the
// time that the directory was there, because a snapshot goes on showing a directory that has moved away.
func (f snapshotFinder) appendShowing(
	found []retain.SnapshotInfo, dir ids.Ino, since, until hlc.Timestamp,
) []retain.SnapshotInfo {
	for _, s := range f.own[dir] {
		if since <= s.At && s.At < until {
			found = append(found, s)
		}
	}
	namespace.EntriesOf(f.x, dir, func(e namespace.Entry) {
		from := max(since, e.Since)
		to := min(until, e.Until)
		if from < to {
			found = f.appendShowing(found, e.Dir, from, to)
		}
	})
	return found
}
