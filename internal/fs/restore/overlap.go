package restore

import (
	"cmp"
	"errors"
	"maps"
	"path"
	"slices"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

// Other programs go on working while a restore runs, and an undo must not take their work for the
// restore's. The state of a file does not tell the two apart: after rsync -t, a file has other
// contents and an old mtime, just as after a restore. The history of the file does. Each version of
// a row has the timestamp of its operation, and a restore learns the timestamps of its own
// operations. Any other version that binds a name or sets a ctime is another program's work.

// An opID identifies an operation that has been applied.
type opID struct {
	sub ids.Subgroup
	at  hlc.Timestamp
}

// A footprint finds the names and inodes that a plan changes.
type footprint struct {
	holder  *item
	changed map[string]bool    // the old and new paths in plan.changes
	items   map[string]*item   // by their path after the restore
	entries map[string]*entry  // by their path before the restore
	above   map[string]ids.Ino // from the path of the holder, or of a directory above, to the directory with its name
}

func newFootprint(p *planner) *footprint {
	f := &footprint{
		holder: p.holder, changed: map[string]bool{},
		items: map[string]*item{}, entries: map[string]*entry{}, above: map[string]ids.Ino{},
	}
	name := "."
	for _, e := range p.above[1:] {
		name = path.Join(name, e.Name)
		if !p.isNewerThanConsent(e.Ino) {
			f.above[name] = e.Dir
		}
	}
	for _, c := range p.changes() {
		f.changed[c.Path] = true
		f.changed[cmp.Or(c.From, c.Path)] = true
	}
	for _, it := range p.items {
		f.items[it.path] = it
	}
	for _, e := range p.entries {
		f.entries[e.path] = e
	}
	return f
}

// isNewerThanConsent reports whether a directory was created after RestoreRequest.UnchangedSince.
//
// An undo of d/a and d/b makes two requests. If d is missing, the first request creates d, and the
// second must not take that for another program's work. Leaving out the name of such a directory
// hides nothing, because all names in the directory are newer still, and are checked.
func (p *planner) isNewerThanConsent(dir ids.Ino) bool {
	if p.req.UnchangedSince == 0 {
		return false
	}
	inode, err := namespace.Stat(p.now, dir)
	return err == nil && hlc.Timestamp(inode.Btime) > p.req.UnchangedSince
}

// paths returns the changed paths and the directories above them, in order. A program that renames
// such a directory changes the paths below, without touching their rows.
func (f *footprint) paths() []string {
	all := map[string]bool{}
	for name := range f.changed {
		for ; !all[name]; name = path.Dir(name) {
			all[name] = true
		}
	}
	return slices.Sorted(maps.Keys(all))
}

// dirsOf returns the directories that hold the last name of a path, before and after the restore.
func (f *footprint) dirsOf(name string) (dirs []ids.Ino) {
	if dir, ok := f.above[name]; ok {
		return []ids.Ino{dir}
	}
	if f.entries[name] != nil {
		dirs = append(dirs, cmp.Or(f.entries[path.Dir(name)], f.holder.cur).ino)
	}
	if it := f.items[name]; it != nil && it.parent.ino != 0 {
		dirs = append(dirs, it.parent.ino)
	}
	return slices.Compact(dirs)
}

// liveAt returns the live entries that the restore changes, moves or removes at a path.
func (f *footprint) liveAt(name string) []*entry {
	if !f.changed[name] {
		return nil
	}
	live := []*entry{f.entries[name]}
	if it := f.items[name]; it != nil {
		live = append(live, it.cur, it.replaces)
	}
	return slices.DeleteFunc(live, func(e *entry) bool { return e == nil })
}

// inodesOf returns the inodes of liveAt, and the inode that the restore has created at the path.
func (f *footprint) inodesOf(name string) map[ids.Ino]namespace.Type {
	inodes := map[ids.Ino]namespace.Type{}
	for _, e := range f.liveAt(name) {
		inodes[e.ino] = e.Type()
	}
	if it := f.items[name]; it != nil && it.isNew() && it.ino != 0 {
		inodes[it.ino] = it.src.Type
	}
	return inodes
}

// errOverlap is the cause of the error that RestoreRequest.UnchangedSince asks for.
var errOverlap = errors.New("another program has just changed it")

// checkUnchanged enforces RestoreRequest.UnchangedSince for the paths that the restore is about to change.
func (j *job) checkUnchanged(paths []string) error {
	if j.req.UnchangedSince == 0 || len(paths) == 0 {
		return nil
	}
	// Settling the whole mount for each batch would take their exclusive leases from unrelated
	// programs. The price is that only job.finish sees a queued rename of a directory above.
	if err := j.settle(j.footprint.holder.ino, paths); err != nil {
		return err
	}
	found, err := j.newSearch(j.c.Ctx, j.req.UnchangedSince, hlc.Latest).find(paths)
	if err != nil || len(found) == 0 {
		return err
	}
	if j.req.DryRun {
		j.reply.Overlap = found[0].Path
		return nil
	}
	return hint.Add(errs.Wrap(errs.Busy, errOverlap, "%q", found[0].Path), conflictHint)
}

// settle waits until history has the changes that have returned, but that a mount still queues below
// dir, or still buffers for the files at paths.
func (j *job) settle(dir ids.Ino, paths []string) error {
	if !j.req.DryRun {
		if _, err := j.fs.Do(j.c.Ctx, ids.Namespace, locks.NoOp()); err != nil { // follows this mount's writes
			return err
		}
	}
	if err := j.reads.Settle(j.c.Ctx, dir); err != nil {
		return err
	}
	now, err := j.reads.Newest(j.c.Ctx)
	if err != nil {
		return err
	}
	current := &loader{files: j.reads, c: j.c, now: now}
	return current.each(len(paths), func(i int) error {
		for _, e := range j.footprint.liveAt(paths[i]) {
			if e.Type() != namespace.Regular {
				continue
			}
			if _, err := current.contentsOf(e.inodeState); err != nil {
				return err
			}
		}
		return nil
	})
}

// reportOverlaps sets RestoreReply.Overlap for a restore that has ended, and sends
// RestoreReply.Overwritten.
func (j *job) reportOverlaps() error {
	found, err := j.findOverlaps()
	if err != nil { // the restore is done, so a failed read only means that other work cannot be ruled out
		found = []overlap{{Work: mountcall.Work{Path: j.reply.Top}, restored: true}}
	}
	var overwritten []mountcall.Work
	for _, o := range found {
		j.reply.Overlap = cmp.Or(j.reply.Overlap, o.Path)
		if o.restored && j.req.UnchangedSince != 0 {
			overwritten = append(overwritten, o.Work)
		}
	}
	reply := j.reply
	for reply.Overwritten = range slices.Chunk(overwritten, changesPerReply) {
		if err := j.c.Send(reply); err != nil {
			return err
		}
	}
	return nil
}

// findOverlaps searches all paths of the last plan, up to the end of the restore.
func (j *job) findOverlaps() ([]overlap, error) {
	ctx := index.NewScope(j.c.Ctx)
	paths := j.footprint.paths()
	used := map[ids.Subgroup]bool{ids.Namespace: true}
	for _, name := range paths {
		for ino, typ := range j.footprint.inodesOf(name) {
			if typ == namespace.Regular {
				used[j.store.DataShard(ino)] = true
			}
		}
	}
	subs := slices.Collect(maps.Keys(used))
	err := state.InParallel(j.store.Scheduler(), len(subs), func(i int) error {
		_, err := j.reads.AsOf(ctx, subs[i], j.reply.After) // waits until no earlier operation can arrive
		return err
	})
	if err != nil {
		return nil, err
	}
	return j.newSearch(ctx, cmp.Or(j.req.UnchangedSince, j.reply.Before), j.reply.After).find(paths)
}

// An overlap is what a search has found in one path.
type overlap struct {
	mountcall.Work      // At is 0 if no other program has changed the path
	restored       bool // the job has changed the path too
}

// An overlapSearch looks for other programs' work in the interval (after, until]. It is safe for concurrent use
// while the job has no operation in flight.
type overlapSearch struct {
	job          *job
	ctx          index.Scope
	after, until hlc.Timestamp
	author       ids.Author // of the job's operations
}

func (j *job) newSearch(ctx index.Scope, after, until hlc.Timestamp) *overlapSearch {
	return &overlapSearch{job: j, ctx: ctx, after: after, until: until, author: j.c.Ctx.Author()}
}

// find returns the overlaps in those paths that another program has changed.
func (s *overlapSearch) find(paths []string) ([]overlap, error) {
	found := make([]overlap, len(paths))
	err := state.InParallel(s.job.store.Scheduler(), len(paths), func(i int) error {
		found[i] = s.inPath(paths[i])
		return s.ctx.Err()
	})
	return slices.DeleteFunc(found, func(o overlap) bool { return o.At == 0 }), index.Outcome(s.ctx, err)
}

// inPath searches the names and the inodes that the footprint has at a path.
func (s *overlapSearch) inPath(name string) overlap {
	var v pathVersions
	for _, dir := range s.job.footprint.dirsOf(name) {
		s.inRow(&v, ids.Namespace, namespace.DirentKey(dir, path.Base(name)), changesName)
	}
	for ino, typ := range s.job.footprint.inodesOf(name) {
		changesInode := func(since hlc.Timestamp, value []byte) bool {
			inode, err := namespace.DecodeInode(value)
			return err == nil && inode.Ctime == int64(since) && !s.isOtherLink(&inode) &&
				!s.job.footprint.items[name].hasOnlyOtherEntries(ino, &inode)
		}
		s.inRow(&v, ids.Namespace, namespace.InodeKey(ino), changesInode)
		if typ == namespace.Regular {
			s.inRow(&v, s.job.store.DataShard(ino), contents.AttrKey(ino), changesContents)
		}
	}
	return overlap{Work: mountcall.Work{Path: name, At: v.firstOverwritten()}, restored: len(v.own) > 0}
}

// pathVersions has the timestamps of the changes of one path, in any order.
type pathVersions struct {
	own, others []hlc.Timestamp
}

// firstOverwritten returns the moment that best shows the work of other programs, or 0 if there is none.
// That is their last change before the job's next operation on the path. A program that goes on
// appending makes later versions, but those lack what the job has overwritten.
func (v *pathVersions) firstOverwritten() (at hlc.Timestamp) {
	if len(v.others) == 0 {
		return 0
	}
	first := slices.Min(v.others)
	limit := hlc.Latest
	for _, own := range v.own {
		if own > first {
			limit = min(limit, own)
		}
	}
	for _, other := range v.others {
		if other < limit {
			at = max(at, other)
		}
	}
	return at
}

// inRow adds the versions of one row in the interval to v. isWork judges those that the job has not written.
func (s *overlapSearch) inRow(v *pathVersions, sub ids.Subgroup, key []byte, isWork func(hlc.Timestamp, []byte) bool) {
	s.job.store.History(s.ctx, sub, key, func(since hlc.Timestamp, value []byte, _ bool) bool {
		switch {
		case since <= s.after:
			return false
		case since > s.until:
		case s.job.applied[opID{sub, since}]:
			v.own = append(v.own, since)
		case isWork(since, value):
			v.others = append(v.others, since)
		}
		return true
	})
}

func changesName(hlc.Timestamp, []byte) bool { return true }

// changesContents reports whether a version of a file's attributes has set the ctime. A read, which sets the atime,
// does not count. Nor does the deletion of the row after the restore has removed the file.
func changesContents(since hlc.Timestamp, value []byte) bool {
	a, err := contents.DecodeAttr(value)
	return err == nil && a.Ctime == int64(since)
}

// isOtherLink reports whether the caller itself has made a version of an inode with hard links.
//
// An undo restores several subtrees in separate calls. If a file has hard links in two subtrees, the call that removes
// one link sets the ctime that the other call checks.
func (s *overlapSearch) isOtherLink(version *namespace.Inode) bool {
	return version.Relinked && s.author.Process != 0 && version.Author == s.author
}

// hasOnlyOtherEntries reports whether a version of an item's directory has the attributes that the
// restore wants, apart from its times. A database that keeps creating and removing its journal makes
// such versions, and must not stop an undo that only gives the directory its old time. The version
// does not show the values of extended attributes, so the directory must have none. The item may be
// nil.
func (it *item) hasOnlyOtherEntries(ino ids.Ino, version *namespace.Inode) bool {
	return it != nil && it.ino == ino && version.IsDir() && version.XattrBytes == 0 &&
		it.want.equalBesidesTimes(attributesOf(&inodeState{Inode: *version}))
}
