package changes

import (
	"cmp"
	"path"
	"slices"
	"strings"
	"sync"

	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// pathFinder finds the paths that entries had at many timestamps, and whether the caller of a call
// may learn them. Directories seldom move or change their permissions, so it works that out once
// for each period in which a directory and its ancestors did neither.
type pathFinder struct {
	c     *command.Call
	named []string // the components of the request's path, which are no secret to the caller

	mu      sync.Mutex // makes pathOf safe for concurrent use
	periods map[ids.Ino][]dirPeriod
	views   map[dirViewKey]*dirView
	full    error // the paths have exceeded the call's memory, so no more are found
}

// dirPeriod is the start of an interval in which a directory kept its name and permissions.
type dirPeriod struct {
	since  hlc.Timestamp
	parent ids.Ino
}

// dirView is a directory during a period of its own and of each ancestor.
type dirView struct {
	path         string // relative to Call.Dir; "" outside of that, or if the caller may not learn it
	search, list bool
}

type dirViewKey struct {
	dir    ids.Ino
	since  hlc.Timestamp
	parent *dirView
}

func newPathFinder(c *command.Call, requested string) *pathFinder {
	return &pathFinder{
		c: c, named: strings.Split(requested, "/"),
		periods: map[ids.Ino][]dirPeriod{}, views: map[dirViewKey]*dirView{},
	}
}

// period returns the period of a directory that contains a timestamp.
func (p *pathFinder) period(dir ids.Ino, at hlc.Timestamp) (_ dirPeriod, ok bool) {
	all, known := p.periods[dir]
	if !known {
		from := p.c.Store.Retained(p.c.Ctx).From
		var oldest dirPeriod
		key := namespace.InodeKey(dir)
		p.c.Store.History(p.c.Ctx, ids.Namespace, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
			if inode, err := namespace.DecodeInode(value); err == nil && !deleted {
				// A change of the entries sets the mtime. Rows before from may be missing.
				oldest = (dirPeriod{since, inode.Parent})
				if since <= from || inode.Mtime != int64(since) {
					all = append(all, oldest)
				}
			}
			return p.c.Ctx.Err() == nil
		})
		all = append(all, dirPeriod{0, oldest.parent})
		p.periods[dir] = all
	}
	i, _ := slices.BinarySearchFunc(all, at, func(d dirPeriod, at hlc.Timestamp) int { return int(at - d.since) })
	return all[i], all[i].parent != 0
}

// view returns a directory at a retained timestamp at which it existed.
func (p *pathFinder) view(dir ids.Ino, at hlc.Timestamp, depth int) *dirView {
	period, ok := p.period(dir, at)
	if !ok || depth > history.MaxDepth || dir == ids.RootIno && dir != p.c.Root {
		return &dirView{}
	}
	key := dirViewKey{dir: dir, since: period.since}
	e := command.Entry{Ino: dir, Type: namespace.Directory}
	if dir != p.c.Root {
		key.parent = p.view(period.parent, at, depth+1)
		e.Dir = period.parent
	}
	if v := p.views[key]; v != nil {
		return v
	}
	then, err := p.c.Reads.NamespaceAt(p.c.Ctx, at)
	if err != nil {
		return &dirView{}
	}
	v := &dirView{search: p.c.MayUse(then, at, e, namespace.MayExecute)}
	v.list = v.search && p.c.MayUse(then, at, e, namespace.MayRead)
	if dir == p.c.Dir {
		v.path = "."
	} else if key.parent != nil && key.parent.path != "" {
		v.path = p.join(key.parent, namespace.DirName(then, e.Dir, dir))
	}
	if v.search && v.path != "" ||
		p.c.Reads.Readable(p.c.Ctx, dir, at, retain.Metadata) && p.c.Reads.Readable(p.c.Ctx, e.Dir, at, retain.Metadata) {
		p.views[key] = v // otherwise a later timestamp of the period may show more
	}
	return v
}

// join returns the path of a name in a directory, or "" if the caller may not learn it.
func (p *pathFinder) join(dir *dirView, name string) string {
	if dir.path == "" || name == "" || !dir.list && (!dir.search || !slices.Contains(p.named, name)) {
		return ""
	}
	if size := len(dir.path) + len(name); size >= command.ItemBytes && p.full == nil {
		p.c.Hold(size)
		p.full = p.c.CheckHeld()
	}
	if p.full != nil {
		return ""
	}
	return path.Join(dir.path, name)
}

// err fails if pathOf may have found no path for another reason than the caller's permissions.
func (p *pathFinder) err() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return cmp.Or(p.full, p.c.Ctx.Err())
}

// pathOf returns the path of an entry at a retained timestamp, if the caller may learn it. A name
// from the request needs only the right to search its directory, and others the right to list it.
func (p *pathFinder) pathOf(e command.Entry, at hlc.Timestamp) (path string, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.Name == "" || e.Ino == p.c.Dir {
		path = p.view(e.Ino, at, 0).path
	} else {
		path = p.join(p.view(e.Dir, at, 0), e.Name)
	}
	return path, path != ""
}

// moves returns the timestamps in (since, until) at which the path of dir may have changed.
func (p *pathFinder) moves(dir ids.Ino, since, until hlc.Timestamp, depth int) (times []hlc.Timestamp) {
	for dir != p.c.Root && dir != ids.RootIno && depth < history.MaxDepth && until > since+1 {
		period, ok := p.period(dir, until-1)
		if !ok {
			break
		}
		times = append(times, p.moves(period.parent, max(since, period.since), until, depth+1)...)
		until = period.since
		if until > since {
			times = append(times, until)
		}
	}
	return times
}
