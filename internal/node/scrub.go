package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/repair"
	"dfs/versionlog"
)

// scrubBatchTime is how long a scrub request goes on to take steps.
const scrubBatchTime = 100 * time.Millisecond

// The parts of a replica, in the order in which they are scrubbed.
const (
	scrubLog = iota
	scrubIndex
	scrubCheckpoint
	scrubParts
)

// A localReplica is the running replica of any group.
type localReplica struct {
	engine  *shards.Node
	storage *datadir.Storage
	dir     *datadir.Dir
	log     *slog.Logger
}

// withReplica calls fn for this node's replica of a group, and reports whether there is one that runs.
func (c *controlAPI) withReplica(g ids.Group, fn func(localReplica)) bool {
	if g == group.Root {
		fn(localReplica{c.engine, &c.storage.Storage, c.data, c.log})
		return true
	}
	for _, r := range c.host.Replicas() {
		if r.ID == g && r.Acquire() {
			defer r.Release()
			fn(localReplica{r.Engine, r.Storage, r.Dir, r.Logger})
			return true
		}
	}
	return false
}

// groups returns the groups of which this node has or should have a replica, in ascending order.
func (c *controlAPI) groups() []ids.Group { return append([]ids.Group{group.Root}, c.host.Groups()...) }

// whyStopped describes a replica that does not run.
func (c *controlAPI) whyStopped(g ids.Group) error {
	if p := c.disks.Place(g); p.Exists && !p.Works {
		return hint.Add(errDiskDown, "see: dfs disk list")
	}
	if failure := c.host.Failures()[g]; failure != nil {
		return fmt.Errorf("this node's replica has failed: %w", failure)
	}
	return errNotRunning
}

var (
	errNotRunning = errors.New("this node's replica does not run")
	errDiskDown   = errors.New("the disk of this node's replica does not work")
)

// tend watches and scrubs one replica until ctx ends. No goroutine does that for several, because a disk may hang.
func (c *controlAPI) tend(ctx context.Context, r localReplica) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { c.watchFiles(ctx, r) })
	c.runScrubs(ctx, r)
}

// watchFiles looks for files of a replica that have been removed or replaced, until ctx ends.
func (c *controlAPI) watchFiles(ctx context.Context, r localReplica) {
	tasks.Every(ctx, fileCheckPeriod, func() {
		if c.checkInPlace() != nil {
			return
		}
		if _, err := r.checkFiles(false); err != nil {
			r.log.Error("cannot check or rewrite a file of the replica", "err", err)
		}
	})
}

// checkInPlace stops the node if its data directory is gone.
func (c *controlAPI) checkInPlace() error {
	err := c.data.CheckInPlace()
	if err != nil {
		c.engine.Abandon(err)
	}
	return err
}

// checkFiles starts the repair of what datadir.Storage.CheckFiles finds, and returns the files that it has
// rewritten.
//
// A replica whose log is detached stops at its next sync. Until then it can be rebuilt while it serves,
// provided that it has peers.
func (r localReplica) checkFiles(verify bool) (rewritten []string, err error) {
	found, err := r.storage.CheckFiles(verify)
	for _, path := range found.Rewritten {
		r.log.Warn("rewrote a damaged or missing file", "file", path)
	}
	r.checkCheckpoint()
	alone := len(r.engine.Members()) == 1
	if found.Detached && !alone {
		err = errors.Join(err, r.dir.DistrustLog())
	}
	switch known, _ := r.engine.Rebuilder().Damage(); {
	case found.Detached && alone:
		r.engine.Abandon(found.Log)
	case known != nil:
	case found.Log != nil:
		r.engine.Rebuilder().Report(found.Log)
	case found.Index != nil:
		r.replaceIndex(found.Index)
	}
	return found.Rewritten, err
}

// checkCheckpoint keeps garbage collection from relying on a checkpoint that is gone.
func (r localReplica) checkCheckpoint() {
	if !datadir.HasCheckpoint(r.dir.Path) {
		r.engine.GC().ForgetCheckpoint()
	}
}

// scrub handles control.ScrubReplica: it verifies the next batch of one replica.
func (c *controlAPI) scrub(ctx context.Context, req control.ScrubRequest) (*control.Scrub, error) {
	err := c.checkInPlace()
	if err != nil {
		return nil, err
	}
	onDisk := slices.DeleteFunc(c.disks.Groups(), func(g ids.Group) bool { return !c.disks.Place(g).Exists })
	out := &control.Scrub{Groups: slices.Compact(slices.Sorted(slices.Values(append(c.groups(), onDisk...))))}
	if c.withReplica(req.Group, func(r localReplica) { err = c.scrubBatch(ctx, r, req, out) }) {
		return out, err
	}
	out.Done = !slices.Contains(out.Groups, req.Group)
	if !out.Done { // otherwise it has moved away meanwhile
		why := c.whyStopped(req.Group)
		out.Rebuild = &control.Rebuild{
			Reason: why.Error(), Hint: cmp.Or(hint.Of(why), keepHint(&c.disks.GroupDir(req.Group).Dir)),
			Starting: errors.Is(why, errNotRunning), Stuck: errors.Is(why, errDiskDown),
		}
	}
	return out, nil
}

// scrubBatch takes steps within one part of a replica, for about scrubBatchTime, and adds them up in out.
func (c *controlAPI) scrubBatch(
	ctx context.Context, r localReplica, req control.ScrubRequest, out *control.Scrub,
) (err error) {
	throttle := c.throttles.of(r.dir.Path, c.activity)
	for began := time.Now(); ; req.From = out.Next {
		if step := func() error { return r.scrub(ctx, req, out) }; req.Fast || req.Again {
			err = step()
		} else {
			err = throttle.do(ctx, 0, step)
		}
		if err != nil || out.Rebuild != nil {
			return err
		}
		if s, ok := c.schedules.Load(r.engine); ok && out.Done {
			s.(*scrubSchedule).finish()
		}
		if req.Again || out.Done || out.Part != req.Part || out.Next <= req.From ||
			time.Since(began) >= scrubBatchTime {
			return nil
		}
	}
}

// scrub takes one step. It adds to the counts in out, and replaces its position.
func (r localReplica) scrub(ctx context.Context, req control.ScrubRequest, out *control.Scrub) (err error) {
	if !req.Again && req.Part == scrubLog && req.From == 0 {
		if out.Rewritten, err = r.checkFiles(true); err != nil {
			// the rest must be verified all the same
			out.Damaged = []string{err.Error()}
			err = nil
		}
		r.engine.Rebuilder().Retry()
	}
	out.Rebuild = r.rebuild(ctx)
	if out.Rebuild != nil {
		return nil
	}
	switch req.Part {
	case scrubLog:
		var s repair.ScrubResult
		s, err = r.engine.Scrub(versionlog.LSN(req.From), scrubStepBytes)
		out.Records += s.Records
		out.Bytes += s.Bytes
		out.Repaired += s.Repaired
		out.Damaged = append(out.Damaged, s.Damaged...)
		out.Next = uint64(s.Next)
		out.End = uint64(s.End)
		out.Done = s.Done
	case scrubIndex:
		if out.Next, out.Done, err = r.storage.KV.Verify(req.From, scrubStepBytes); errors.Is(err, errs.Corrupt) {
			r.replaceIndex(err)
			err = nil
		}
	default:
		var dropped bool
		out.Next, out.Done, dropped, err = datadir.VerifyCheckpoint(r.dir.Path, req.From, scrubStepBytes)
		if dropped {
			out.Repaired++
		}
		r.checkCheckpoint()
	}
	out.Part = req.Part
	if out.Done && req.Part+1 < scrubParts {
		out.Part = req.Part + 1
		out.Next = 0
		out.Done = false
	}
	out.Rebuild = r.rebuild(ctx)
	return err
}

// replaceIndex has a damaged index rebuilt. A replica with peers copies theirs, because it can serve
// meanwhile. Any other stops and replays its log, or only reports the damage if that log is not enough.
func (r localReplica) replaceIndex(damage error) {
	if len(r.engine.Members()) > 1 || datadir.CheckReplay(r.dir.Path, r.storage.Log, datadir.AnyCheckpoint) != nil {
		r.engine.Rebuilder().Report(damage)
		return
	}
	r.storage.Index.Condemn(damage)
	r.engine.Abandon(damage)
}

// rebuild describes a replica that is damaged or not complete yet, and returns nil for any other.
func (r localReplica) rebuild(ctx context.Context) *control.Rebuild {
	out := &control.Rebuild{Hint: keepHint(r.dir)}
	switch damage, stuck := r.engine.Rebuilder().Damage(); {
	case r.engine.Err() != nil:
		out.Reason = r.engine.Err().Error()
	case stuck != nil:
		out.Reason = fmt.Sprintf("%v; it cannot be rebuilt: %v", damage, stuck)
		out.Stuck = true
		if errors.Is(stuck, errs.NoSpace) {
			out.Hint = hint.Of(datadir.WithDiscardHint(stuck, r.dir.Path))
		}
	case damage != nil:
		out.Reason = damage.Error()
	case r.dir.HasLostLog():
		out.Reason = "the log was lost or replaced, and the replica has not caught up"
	default:
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	st, _ := r.engine.Status(ctx) // a replica that does not answer makes no progress
	out.Progress = int64(r.storage.Log.End()) + st.TransferredBytes
	return out
}

// keepHint says what to do about a damaged replica that no peer can replace.
func keepHint(replica *datadir.Dir) string {
	return fmt.Sprintf("start the other replicas of group %d, run dfs scrub there, and then here again; "+
		"keep %s, which may hold the only copy of some files", replica.Group, hint.Quote(replica.Path))
}
