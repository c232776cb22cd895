package restore

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"path"
	"slices"
	"sync"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// changesPerReply bounds the size of a reply.
const changesPerReply = 4096

// Config describes the mount that restores. All fields are required.
type Config struct {
	FS      *vfs.FS
	History *history.History
	// FlushNames returns once the kernel has dropped the names that FS.Bypassed has reported, so that
	// the caller sees each step that a reply tells it of.
	FlushNames func()
	// Paused reports whether a live upgrade is waiting for the calls to end.
	Paused func() bool
}

// A Restorer serves the restores of one mount. It is safe for concurrent use.
type Restorer struct {
	ctx        context.Context // ends with the mount
	fs         *vfs.FS
	store      vfs.Store
	reads      *vfs.StateReader
	history    *history.History
	flushNames func()
	paused     func() bool

	running sync.Map // from the target of each restore in progress to a channel that is closed at its end
}

// New returns the Restorer of a mount that lives until ctx ends.
func New(ctx context.Context, c Config) *Restorer {
	return &Restorer{
		ctx: ctx, fs: c.FS, store: c.FS.Store(), reads: c.FS.Reads, history: c.History,
		flushNames: c.FlushNames, paused: c.Paused,
	}
}

// A target is where a user restores to.
type target struct {
	uid  uint32
	dir  ids.Ino
	path string
}

// acquire makes a repetition wait until the interrupted restore has stopped.
func (rs *Restorer) acquire(ctx context.Context, t target) (release func(), err error) {
	for done := make(chan struct{}); ; {
		other, busy := rs.running.LoadOrStore(t, done)
		if !busy {
			return func() { rs.running.Delete(t); close(done) }, nil
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "wait for an earlier restore")
		}
	}
}

// Restore serves mountcall.Restore.
func (rs *Restorer) Restore(c *command.Call, req mountcall.RestoreRequest) (reply mountcall.RestoreReply, err error) {
	release, err := rs.acquire(c.Ctx, target{c.Creds.UID, c.Dir, cmp.Or(req.To, req.Path)})
	if err != nil {
		return reply, err
	}
	defer release()
	run, err := rs.prepare(c, req, &reply)
	if err != nil {
		return reply, err
	}
	changes := run.changes()
	reply.At, reply.Bytes, reply.Reduced, reply.Purged = run.at, run.bytes, run.reduced, run.purged
	reply.Lost, reply.LostNow = run.lost, run.lostNow
	for expired := range slices.Chunk(run.expired, changesPerReply) {
		if err := c.Send(mountcall.RestoreReply{Expired: expired}); err != nil {
			return reply, err
		}
	}
	if !req.DryRun && len(changes) > 0 {
		res, err := rs.fs.Do(c.Ctx, ids.Namespace, namespace.NoOp()) // later than all that the plan has read
		if err != nil {
			return reply, err
		}
		reply.Before = res.Timestamp
		_, reply.Total = run.progress()
	}
	for reply.Changes = range slices.Chunk(changes, changesPerReply) {
		if err := c.Send(reply); err != nil {
			return reply, err
		}
	}
	reply.Changes = nil
	for done := reply.Before == 0; !done; {
		done, err = run.step(c.Ctx)
		rs.flushNames()
		reply.Done, _ = run.progress()
		if reply.Copied = run.copied; err == nil && !done {
			err = c.Send(reply)
		}
		if err != nil {
			run.abandon()
			return reply, err
		}
	}
	return reply, nil
}

// prepare checks a request and plans its changes. It sets reply.Top, reply.New and
// reply.Fuller.
func (rs *Restorer) prepare(
	c *command.Call, req mountcall.RestoreRequest, reply *mountcall.RestoreReply,
) (*runner, error) {
	p, err := rs.newPlanner(c, req)
	if err != nil {
		return nil, err
	}
	top, err := p.findTarget(c, req)
	if err != nil {
		return nil, err
	}
	if p.at = req.At; req.At == 0 {
		if p.at, reply.Fuller, err = rs.deletedAt(c, req.Path); err != nil {
			return nil, err
		}
	}
	if err := rs.history.CheckMoment(c.Ctx, p.at); err != nil {
		return nil, err
	}
	if p.then, err = rs.reads.NamespaceAt(c.Ctx, p.at); err != nil {
		return nil, err
	}
	reply.Top, reply.New = top.path(), top.cur == nil
	if req.To != "" {
		top.source = cmp.Or(req.From, req.Path)
	}
	run := &runner{rs: rs, user: p.user}
	switch source, err := c.LookupAt(cmp.Or(req.From, req.Path), p.at); {
	case vfs.KindOf(err) == errs.NotFound && req.Remove && req.To == "" && top.name != ".":
		if top.cur != nil {
			if err := p.remove(top); err != nil {
				return nil, err
			}
		}
	case vfs.KindOf(err) == errs.NotFound:
		return nil, hint.Add(err, "dfs log shows when it existed")
	case err != nil:
		return nil, err
	case !rs.reads.Intact(c.Ctx, source.Ino, p.at):
		return nil, rs.history.ErrDiscarded(c.Ctx, req.Path, source.Ino, p.at)
	case req.From != "" && (source.Type == namespace.Directory || len(top.only) > 0):
		return nil, errs.New(errs.NotFound, "%s did not exist at %v", req.Path, p.at)
	default:
		if err := p.planFrom(source, top, run); err != nil {
			return nil, err
		}
	}
	run.plan = p.plan
	if err := run.checkRetained(c); err != nil {
		return nil, err
	}
	return run, hint.Add(run.checkLimits(c), "free some space or raise the limit; see dfs quota")
}

func (rs *Restorer) newPlanner(c *command.Call, req mountcall.RestoreRequest) (p *planner, err error) {
	if err := c.Admit(); err != nil {
		return nil, err
	}
	if !req.DryRun && c.ReadOnly != nil {
		return nil, hint.Add(c.ReadOnly, "%s", cmp.Or(hint.Of(c.ReadOnly), "restore through a writable mount"))
	}
	shards := rs.store.DataShards() + 1
	p = &planner{
		plan: plan{needs: map[ids.Quota]*quotaNeed{}}, rs: rs, c: c,
		shardsAt: make([]index.Reader, shards), shardsNow: make([]index.Reader, shards),
		linked: map[ids.Ino][]*item{}, unnamed: map[ids.Ino]bool{}, partial: req.Partial,
	}
	if p.user, err = newUser(c); err != nil {
		return nil, err
	}
	if !req.DryRun { // the plan must see the writes that have returned
		if _, err := rs.fs.Do(c.Ctx, ids.Namespace, namespace.NoOp()); err != nil {
			return nil, err
		}
	}
	// The state is not fixed at a timestamp, which garbage collection might discard during a long
	// plan.
	p.now, err = c.Viewer.Latest()
	return p, err
}

// findTarget returns the item of the path that a request changes or, if directories above that are
// missing, of the highest of those.
func (p *planner) findTarget(c *command.Call, req mountcall.RestoreRequest) (*item, error) {
	target := cmp.Or(req.To, req.Path)
	names, err := command.SplitPath(target)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if err := history.CheckNewName(name); err != nil {
			return nil, err
		} else if len(name) > namespace.MaxName {
			return nil, errs.New(errs.NameTooLong, "%q: file name too long", target)
		}
	}
	live, err := c.WalkLive(p.now, names)
	if err != nil {
		return nil, err
	}
	depth := max(min(len(live), len(names))-1, 0) // of the directory that holds the item
	dirPath, exists := path.Join(names[:depth]...), len(live) > len(names)
	switch {
	case exists && req.To != "":
		return nil, hint.Add(errs.New(errs.Exists, "%q already exists", target), "give --to a new name")
	case exists && req.At == 0:
		return nil, hint.Add(errs.New(errs.Exists, "%q already exists", target),
			"to replace it by an earlier version, give the time with --at; dfs log lists the versions")
	case live[depth].Type != namespace.Directory:
		return nil, hint.Add(errs.New(errs.NotDirectory, "%q is not a directory", dirPath),
			"restore elsewhere with --to")
	case req.To != "" && depth < len(names)-1:
		return nil, hint.Add(errs.New(errs.NotFound, "the directory %q does not exist", path.Dir(target)), "create it")
	}
	dir, err := p.loadOne(live[depth], false)
	if err != nil {
		return nil, err
	}
	top := &item{parent: &item{name: dirPath, cur: dir, ino: dir.ino, want: attributesOf(dir)}}
	if len(names) == 0 {
		top.name, top.cur = ".", dir
		return top, nil
	}
	top.name, top.only = names[depth], names[depth+1:]
	top.cur, err = p.loadEntry(dir.ino, top.name, false)
	return top, err
}

// planFrom plans the restore of source. A top that is new is built under a name that depends only
// on the target and the user, so that a repetition finds and removes what a crash has left.
func (p *planner) planFrom(source command.Entry, top *item, run *runner) (err error) {
	for range top.only {
		parent := p.rs.history.ParentOf(p.then, source.Dir)
		source = command.Entry{Dir: parent, Ino: source.Dir, Type: namespace.Directory}
	}
	if top.old, err = p.loadOne(source, true); err != nil {
		return err
	}
	if top.old.contents.Lost && p.partial && top.cur != nil {
		p.lost++
		return nil
	}
	if err := p.planTree(top, source.Dir, source.Name); err != nil || top.kept() {
		return err
	}
	hash := fnv.New64a()
	fmt.Fprint(hash, p.user.UID, "/", top.name)
	run.top, run.staging = top, fmt.Sprintf("%s%016x", command.StagingPrefix, hash.Sum64())
	left, err := p.loadEntry(top.parent.ino, run.staging, false)
	if left == nil {
		return err
	}
	return p.remove(&item{parent: top.parent, name: run.staging, cur: left})
}

// deletedAt returns the last retained moment at which a path existed. For a directory, it is the
// moment before the burst of removals that emptied it; see mountcall.RestoreReply for fuller.
func (rs *Restorer) deletedAt(c *command.Call, name string) (at, fuller hlc.Timestamp, _ error) {
	names, err := command.SplitPath(name)
	if err != nil {
		return 0, 0, err
	}
	live, err := c.WalkLive(rs.store.Applied(c.Ctx, ids.Namespace), names)
	if err != nil {
		return 0, 0, err
	}
	depth := len(live) - 1
	if live[depth].Type != namespace.Directory || depth == len(names) {
		depth = max(depth-1, 0)
	}
	retained := rs.store.Retained(c.Ctx)
	found, err := c.Viewer.Lineage(retained, live[depth].Ino)
	if err != nil {
		return 0, 0, err
	}
	for _, name := range names[depth:] {
		found = rs.history.BindingsIn(c.Ctx, retained, found, name)
	}
	missing := hint.Add(errs.New(errs.NotFound, "no deleted %q is retained", name),
		"dfs log --deleted DIR lists what can be restored")
	if len(found) == 0 {
		return 0, 0, missing
	}
	last := found[0]
	at = last.Until - 1
	if last.Until == hlc.Latest {
		at, err = rs.history.Present(c.Ctx)
		return at, 0, err
	}
	if _, err := c.LookupAt(name, at); vfs.KindOf(err) == errs.AccessDenied {
		return 0, 0, missing // the names in that directory were private
	}
	if last.Type == namespace.Directory {
		return rs.history.BeforeRemoval(c.Ctx, retained, last)
	}
	return at, 0, nil
}

// checkRetained fails if garbage collection may have removed something that the plan has read.
func (r *runner) checkRetained(c *command.Call) error {
	if err := r.rs.history.CheckMoment(c.Ctx, r.at); err != nil {
		return err
	}
	for _, it := range slices.Concat(r.dirs, r.items) {
		if err := r.rs.reads.CheckThinned(c.Ctx, it.old.ino, r.at, namespace.Intact); err != nil && len(it.only) == 0 {
			return oldPathError(it, err)
		}
		if r.rs.reads.IsPurged(c.Ctx, it.old.ino, r.at) {
			return oldPathError(it, vfs.ErrPurged)
		}
	}
	return nil
}

// checkLimits fails with errs.OverQuota unless the whole restore fits in the quotas.
func (r *runner) checkLimits(c *command.Call) error {
	for id, need := range r.needs {
		q, _ := namespace.GetQuota(r.rs.store.Applied(c.Ctx, ids.Namespace), id)
		if left := int64(q.Files - min(q.Files, q.Used)); q.Files > 0 && need.files > left {
			return errs.New(errs.OverQuota, "quota exceeded: %d more files are needed, and %d are left",
				need.files, left)
		}
	}
	return r.checkQuotas(c.Ctx, r.items)
}

// changes lists the plan by path. A name that is removed and added again is modified.
func (r *runner) changes() (all []mountcall.RestoreChange) {
	replaced := map[string]bool{}
	for _, it := range slices.Concat(r.items, r.links) {
		change := mountcall.RestoreChange{Action: mountcall.Modified, Path: it.path(), Dir: it.old.IsDir()}
		switch {
		case it.cur == nil:
			change.Action = mountcall.Added
		case !it.kept():
			replaced[change.Path] = true
		case it.dirty && it.want.equalBesidesTimes(attributesOf(it.cur)):
			continue // only the time that its entries have changed
		case !it.write:
			change.Action = mountcall.Changed
		}
		all = append(all, change)
	}
	for _, e := range r.removals {
		if !replaced[e.path] {
			dir := e.typ == namespace.Directory
			all = append(all, mountcall.RestoreChange{Action: mountcall.Removed, Path: e.path, Dir: dir})
		}
	}
	slices.SortFunc(all, func(a, b mountcall.RestoreChange) int { return cmp.Compare(a.Path, b.Path) })
	return all
}
