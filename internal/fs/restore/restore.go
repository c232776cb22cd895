package restore

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/filelocks"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

const (
	changesPerReply = 4096 // bounds the size of a reply
	maxPlans        = 8    // for one request, while other programs keep changing the tree
)

// Config describes the mount that restores. All fields are required.
type Config struct {
	Store   Store
	FS      *vfs.FS
	History *history.History
	// FlushNames returns once the kernel has dropped the names that FS.Bypassed has reported, so that
	// the caller sees each step that a reply tells it of.
	FlushNames func()
	// Paused reports whether a live upgrade is waiting for the calls to end.
	Paused func() bool
}

// Store is what a Restorer needs of the cluster. vfs.Store documents the other methods.
type Store interface {
	state.Replica
	state.Archive
	Self() ids.NodeID
	Silent(node ids.NodeID) bool
	Physical() hlc.Timestamp
	// HasDiskSpace reports whether the group of a subgroup has disk space for new data. If not, a
	// write may still succeed, because its data can go to a chunk in another group.
	HasDiskSpace(sub ids.Subgroup) bool
	// HasRoomForChunks reports whether some group can take the data of a write whose own group is full.
	HasRoomForChunks() bool
}

// A Restorer serves the restores of one mount. It is safe for concurrent use.
type Restorer struct {
	ctx        context.Context // ends with the mount
	fs         *vfs.FS
	store      Store
	reads      *vfs.FileReader
	history    *history.History
	flushNames func()
	paused     func() bool

	running sync.Map // from the target of each restore in progress to a channel that is closed at its end
}

// New returns the Restorer of a mount that lives until ctx ends.
func New(ctx context.Context, c Config) *Restorer {
	return &Restorer{
		ctx: ctx, fs: c.FS, store: c.Store, reads: c.FS.Reads, history: c.History,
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
			return func() {
				rs.running.Delete(t)
				close(done)
			}, nil
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "wait for an earlier restore")
		}
	}
}

// A job is the work on one request, which may take several plans.
type job struct {
	*Restorer
	c      *command.Call
	req    mountcall.RestoreRequest
	user   user
	source *source // nil if the target is to be removed
	locks  *filelocks.Set

	reply    mountcall.RestoreReply
	reported map[string]bool // the paths whose changes have been sent; nil before the first plan

	applied   map[opID]bool // the operations of all plans
	footprint *footprint    // of the last plan
}

// Restore serves mountcall.Restore.
func (rs *Restorer) Restore(c *command.Call, req mountcall.RestoreRequest) (mountcall.RestoreReply, error) {
	release, err := rs.acquire(c.Ctx, target{c.Creds.UID, c.Dir, cmp.Or(req.To, req.Path)})
	if err != nil {
		return mountcall.RestoreReply{}, err
	}
	defer release()
	j := &job{Restorer: rs, c: c, req: req, locks: rs.fs.Locks.NewSet(c.Ctx.Author().Process), applied: map[opID]bool{}}
	defer func() {
		ctx, cancel := rs.store.Scheduler().WithTimeout(rs.ctx, linger)
		defer cancel()
		j.locks.Close(ctx)
	}()
	if err := j.prepare(); err != nil {
		return j.reply, err
	}
	for range maxPlans {
		if err = j.attempt(); !errors.Is(err, errConflict) {
			break
		}
		if j.reply.Before != 0 { // the next plan does not know the paths that this plan has changed
			if req.UnchangedSince != 0 {
				break
			}
			j.reply.Overlap = j.reply.Top
		}
		j.footprint = nil
		c.Release()
	}
	if errors.Is(err, errConflict) {
		err = hint.Add(err, conflictHint)
	}
	// An undo that stops at one path may already have overwritten work in another.
	if j.reply.Before != 0 && (err == nil || req.UnchangedSince != 0) {
		err = cmp.Or(err, j.finish())
	}
	return j.reply, err
}

// finish records the end of a restore that has changed something, and makes the changes durable.
//
// The end must be the timestamp of an operation. The clock of a data group may be ahead of the mount's
// clock, so the mount's present could precede the restore's last writes, and an undo would miss them.
func (j *job) finish() error {
	if j.req.UnchangedSince != 0 { // a buffered write to a file that is now removed must precede the end
		if err := j.settle(j.c.Root, j.footprint.paths()); err != nil {
			return err
		}
	}
	res, err := j.fs.Do(j.c.Ctx, ids.Namespace, locks.NoOp())
	if err != nil {
		return err
	}
	j.reply.After = res.Timestamp
	if err := j.fs.Sync(j.c.Ctx); err != nil {
		return err
	}
	if j.reply.Overlap != "" {
		return nil
	}
	return j.reportOverlaps()
}

// prepare checks the request and finds its source.
func (j *job) prepare() (err error) {
	c := j.c
	req := j.req
	if err := c.Admit(); err != nil {
		return err
	}
	if !req.DryRun && c.ReadOnly != nil {
		return hint.Add(c.ReadOnly, "%s", cmp.Or(hint.Of(c.ReadOnly), "restore through a writable mount"))
	}
	if j.user, err = newUser(c); err != nil {
		return err
	}
	if req.At == 0 {
		if j.source, j.reply.Deletion, err = findDeleted(c, req); err == nil {
			j.reply.At = j.source.earliest()
		}
		return err
	}
	if err := j.history.CheckMoment(c.Ctx, req.At); err != nil {
		return err
	}
	j.reply.At = req.At
	switch e, err := c.LookupAt(cmp.Or(req.From, req.Path), req.Followed, req.At); {
	case state.KindOf(err) == errs.NotFound && req.Remove && req.To == "" && req.Path != ".":
	case state.KindOf(err) == errs.NotFound:
		return hint.Add(err, "dfs log shows when it existed")
	case err != nil:
		return err
	case req.From != "" && e.Type == namespace.Directory:
		return errs.New(errs.NotFound, "%s did not exist at %v", req.Path, req.At)
	default:
		j.source = &source{Entry: e, at: req.At}
	}
	return nil
}

// attempt makes a plan and carries it out.
func (j *job) attempt() error {
	planner, err := j.makePlan()
	if err != nil {
		return err
	}
	p := &planner.plan
	if err := j.excludePrograms(p); err != nil {
		return err
	}
	if err := j.checkWriters(p); err != nil {
		return err
	}
	if err := planner.checkCompanions(); err != nil {
		return err
	}
	j.footprint = newFootprint(planner)
	if j.req.UnchangedSince != 0 {
		if err := j.checkUnchanged(j.footprint.paths()); err != nil {
			return err
		}
	}
	if err := j.announce(p); err != nil || j.reply.Before == 0 {
		return err
	}
	r := &runner{job: j, plan: p, ops: &pipeline{rs: j.Restorer, ctx: j.c.Ctx, applied: j.applied}}
	if err = r.run(); err != nil {
		r.abandon()
	}
	return err
}

// announce sends the changes of a plan that no earlier one had.
func (j *job) announce(p *plan) error {
	changes := p.changes()
	if err := j.c.CheckUncovered(changes); err != nil {
		return err
	}
	changes = slices.DeleteFunc(changes, func(c mountcall.RestoreChange) bool { return j.reported[c.Path] })
	if j.reported == nil {
		j.reported = make(map[string]bool, len(changes))
		if err := j.summarize(p); err != nil {
			return err
		}
	}
	if !j.req.DryRun && len(changes) > 0 && j.reply.Before == 0 {
		res, err := j.fs.Do(j.c.Ctx, ids.Namespace, locks.NoOp()) // later than all that the plan has read
		if err != nil {
			return err
		}
		j.reply.Before = res.Timestamp
	}
	for _, c := range changes {
		j.reported[c.Path] = true
	}
	reply := j.reply
	for reply.Changes = range slices.Chunk(changes, changesPerReply) {
		if err := j.c.Send(reply); err != nil {
			return err
		}
	}
	return nil
}

// summarize puts the figures of a plan into the reply, and sends the paths that have expired.
func (j *job) summarize(p *plan) error {
	reply := &j.reply
	scope := p.scope()
	reply.Top = scope.path
	reply.New = p.isNew || scope != p.top && !scope.passive
	reply.Bytes = p.bytes
	reply.Reduced = p.reduced
	reply.Split = p.split
	reply.LostNow = p.lostNow
	var paths []string
	for _, it := range p.items {
		switch it.omitted {
		case purged:
			reply.Purged++
		case lost:
			reply.Lost++
		case closed:
			reply.Closed++
		case expired:
			paths = append(paths, p.sourcePath(it))
		}
	}
	for part := range slices.Chunk(paths, changesPerReply) {
		if err := j.c.Send(mountcall.RestoreReply{Expired: part}); err != nil {
			return err
		}
	}
	return nil
}
