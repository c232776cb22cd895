package purge

import (
	"path"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// snapshotLosses finds the snapshots that show purged contents outside of the plan's path.
//
// A snapshot shows a directory where that was at the time. Suppose that releases/v1 is moved to
// trash, and trash is purged. No file in v1 has a second name, but a snapshot of releases loses them all.
type snapshotLosses struct {
	byPath map[string]snapshotLoss // by the path of a file, without "@snapshots/NAME"

	plan  *plan
	dirs  map[ids.Ino]namespace.Entry // as for plan.pathOf
	rules retain.Rules
	own   map[ids.Ino][]retain.SnapshotInfo // by the directory of which they were taken
	views map[ids.Ino][]view                // by directory; filled on demand
}

// A snapshotLoss is the snapshots that lose one path.
type snapshotLoss struct {
	count  int
	newest retain.SnapshotInfo
}

// A view is a snapshot, and the path at which it shows some directory.
type view struct {
	retain.SnapshotInfo
	path string
}

func newSnapshotLosses(p *plan, dirs map[ids.Ino]namespace.Entry) snapshotLosses {
	l := snapshotLosses{
		byPath: map[string]snapshotLoss{}, plan: p, dirs: dirs, rules: retain.RulesOf(p.names()),
		own: map[ids.Ino][]retain.SnapshotInfo{}, views: map[ids.Ino][]view{},
	}
	for _, s := range retain.AllSnapshots(p.names()) {
		l.own[s.Dir] = append(l.own[s.Dir], s)
	}
	return l
}

// add adds the snapshots that show an entry before the timestamp from which its file keeps its contents.
func (l snapshotLosses) add(e namespace.Entry, keptFrom hlc.Timestamp) {
	if len(l.own) == 0 {
		return
	}
	views, known := l.views[e.Dir]
	if !known {
		views = l.appendViews(nil, e.Dir, ".", 0, hlc.Latest)
		l.views[e.Dir] = views
	}
	for _, v := range views {
		if v.At < e.Since || v.At >= min(e.Until, keptFrom) {
			continue
		}
		name := path.Join(v.path, e.Name)
		if mountcall.Within(name, l.plan.path) || l.rules.Purged(e.Ino, v.At) {
			continue
		}
		loss := l.byPath[name]
		loss.count++
		if v.At > loss.newest.At {
			loss.newest = v.SnapshotInfo
		}
		l.byPath[name] = loss
	}
}

// appendViews appends the snapshots from [since, until) that show a subdirectory of dir outside of the
// plan's path. It follows each parent of dir for the time that dir was there.
func (l snapshotLosses) appendViews(views []view, dir ids.Ino, subdir string, since, until hlc.Timestamp) []view {
	if len(l.own[dir]) > 0 {
		name := l.plan.pathOf(namespace.Entry{Dir: dir, Name: subdir}, l.dirs)
		for _, s := range l.own[dir] {
			if since <= s.At && s.At < until && !mountcall.Within(path.Clean(name), l.plan.path) {
				views = append(views, view{s, name})
			}
		}
	}
	for _, e := range entriesOf(l.plan.x, dir) {
		from := max(since, e.Since)
		to := min(until, e.Until)
		if from < to {
			views = l.appendViews(views, e.Dir, path.Join(e.Name, subdir), from, to)
		}
	}
	return views
}
