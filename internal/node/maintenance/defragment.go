package maintenance

import (
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/remote"
	"dfs/shards/router"
	"dfs/shards/statemachine"
)

const (
	// defragmentPeriod is the least pause between two passes, and so the time for which an extent
	// must stay unchanged before it is rewritten.
	defragmentPeriod = time.Second
	// searchIdleFactor is the pause after a pass, as a multiple of the time that it spent searching.
	searchIdleFactor = 20
	// rewriteIdleFactor is the pause after an operation, as a multiple of its duration.
	rewriteIdleFactor = 3
	// maxRevisitDelay is the longest time between two searches of a whole file that keeps changing.
	maxRevisitDelay = time.Hour
)

// A defragmenter rewrites runs of small extents in the shards of a group that this node leads. Its
// state only saves work: a new leader starts without any.
type defragmenter struct {
	*worker
	shards    map[ids.Subgroup]*watchedShard
	allowance allowance

	// These describe the current pass.
	synced    bool
	searching time.Duration
}

// watchedShard is what a defragmenter knows about a shard since it last moved.
type watchedShard struct {
	sub      ids.Subgroup
	move     uint64
	settled  hlc.Timestamp // the newest operation at the previous pass
	searched hlc.Timestamp // files has all fragmented files that changed up to here
	files    map[ids.Ino]*watchedFile
}

// watchedFile is a fragmented file that has changed recently. Its end is searched on every pass. The
// rest is searched at intervals that double, so that data which is overwritten all the time is not
// also rewritten all the time.
type watchedFile struct {
	rewritten hlc.Timestamp // the last Defragment, whose extents may be small enough for another

	tail     int64         // the offset at which appended data is searched
	tailDone hlc.Timestamp // the end has been searched as of this timestamp

	done    hlc.Timestamp // the whole file has been searched as of this timestamp
	revisit time.Time     // earliest time for the next such search
	delay   time.Duration // the interval that ends at revisit
}

// runDefragmenter defragments files until ctx ends.
func (w *worker) runDefragmenter(ctx context.Context) {
	d := defragmenter{worker: w, shards: map[ids.Subgroup]*watchedShard{}}
	for w.scheduler.Sleep(ctx, max(w.scheduler.Aligned(defragmentPeriod), searchIdleFactor*d.searching)) == nil {
		d.synced = false
		d.searching = 0
		if err := d.pass(ctx); err != nil && ctx.Err() == nil {
			w.Logger.Debug("defragmentation will continue later", "reason", err)
		}
	}
}

// pass visits the shards that the replica owns.
func (d *defragmenter) pass(ctx context.Context) error {
	newest := map[ids.Subgroup]hlc.Timestamp{}
	for sub := ids.Subgroup(1); int(sub) <= d.cfg.Shards; sub++ {
		s := d.shards[sub]
		switch {
		case s != nil && d.owns(s):
		case d.IsLeader() && d.State(sub) == group.Owned:
			d.shards[sub] = &watchedShard{sub: sub, move: d.LastMove(sub), files: map[ids.Ino]*watchedFile{}}
		default:
			delete(d.shards, sub)
			continue
		}
		newest[sub] = d.Index.Newest(sub)
	}
	defer func() {
		for sub, s := range d.shards {
			s.settled = newest[sub]
		}
	}()
	for _, sub := range slices.Sorted(maps.Keys(d.shards)) {
		if err := d.visitShard(ctx, d.shards[sub]); err != nil {
			return err
		}
	}
	return nil
}

// owns reports whether this node is responsible for a shard, which has not moved.
func (d *defragmenter) owns(s *watchedShard) bool {
	return d.IsLeader() && remote.Owns(d.Replica.Replica, s.sub) && d.LastMove(s.sub) == s.move
}

func (d *defragmenter) visitShard(ctx context.Context, s *watchedShard) error {
	if !d.hasSpace() || s.settled == 0 {
		return nil
	}
	if s.settled > s.searched {
		began := d.scheduler.Instant()
		contents.FragmentedFiles(d.Index.At(s.sub, hlc.Latest), s.searched, func(ino ids.Ino) {
			if s.files[ino] == nil {
				s.files[ino] = &watchedFile{}
			}
		})
		s.searched = s.settled
		d.searching += d.scheduler.Since(began)
	}
	for _, ino := range slices.Sorted(maps.Keys(s.files)) {
		if err := d.visitFile(ctx, s, ino); err != nil {
			return err
		}
	}
	return nil
}

// visitFile defragments the part of a file that is due, or forgets a file that has come to rest.
func (d *defragmenter) visitFile(ctx context.Context, s *watchedShard, ino ids.Ino) error {
	f := s.files[ino]
	now := d.scheduler.Instant()
	a, _ := contents.Stat(d.Index.At(s.sub, hlc.Latest), ino)
	changed := max(hlc.Timestamp(a.Written), f.rewritten)
	finder := contents.Finder{Index: d.Index, Sub: s.sub, Ino: ino, AsOf: s.settled}
	whole := now.After(f.revisit)
	switch {
	case !a.Fragmented() || changed <= f.done && now.Sub(f.revisit) > f.delay:
		delete(s.files, ino)
		return nil
	case changed <= f.done || !whole && changed <= f.tailDone:
		return nil
	case !whole && f.tail <= a.Size:
		finder.From = f.tail
	}
	finished, err := d.rewriteRuns(ctx, s, &finder, a.Quota)
	if err != nil {
		return err
	}
	f.tail = finder.From
	f.tailDone = s.settled
	if whole {
		f.delay = min(max(2*f.delay, defragmentPeriod), maxRevisitDelay)
		f.revisit = d.scheduler.Instant().Add(f.delay)
	}
	if whole && finished {
		f.done = s.settled
	}
	return nil
}

// rewriteRuns rewrites the runs that finder finds. finished is false if the file must be visited
// again. An error ends the pass.
func (d *defragmenter) rewriteRuns(
	ctx context.Context, s *watchedShard, finder *contents.Finder, quota ids.Quota,
) (finished bool, err error) {
	for ctx.Err() == nil {
		began := d.scheduler.Instant()
		op, run := finder.Next()
		if len(run) == 0 {
			d.searching += d.scheduler.Since(began)
			return true, nil
		}
		if run[len(run)/2].Origin.Ino != op.Ino { // to rewrite every clone would store its data many times
			d.searching += d.scheduler.Since(began)
			continue
		}
		if err := d.prepare(ctx); err != nil {
			return false, err
		}
		if !d.hasSpace() || !d.allowance.spend(quota, op, run.Len()) {
			return false, nil
		}
		began = d.scheduler.Instant()
		data, err := readRun(ctx, d.Replica.Replica, run)
		if err != nil || !d.owns(s) { // the rows of a shard that is moving may be incomplete
			return false, nil
		}
		opts := router.SubmitOptions{Optional: true}
		call, err := d.cfg.Router.Background().Submit(ctx, s.sub, op.Encode(), data, opts)
		if err != nil {
			return false, err
		}
		result, err := call.Wait(ctx)
		if err != nil {
			return false, err
		}
		if result.Kind == errs.OK {
			s.files[op.Ino].rewritten = result.Timestamp
		} else if result.Kind != errs.Stale {
			return false, nil
		}
		_ = d.scheduler.Sleep(ctx, min(rewriteIdleFactor*d.scheduler.Since(began), defragmentPeriod))
	}
	return false, ctx.Err()
}

// readRun returns the data of a run. The copy gets a new checksum, so readRun first checks the old ones.
func readRun(ctx context.Context, r *group.Replica, run contents.Run) ([]byte, error) {
	data, err := run.Read(func(ranges []contents.DataRange) error { return r.Engine.Data().ReadRanges(ctx, ranges) })
	read := func(lsn uint64, off int, p []byte) error { return r.Engine.Data().ReadData(ctx, lsn, off, p) }
	for i := 0; i < len(run) && err == nil; i++ {
		e := run[i]
		err = r.CheckData(statemachine.DataRef(e.Data()), data[e.FileOff-run[0].FileOff:][:e.Len], read)
	}
	return data, err
}

// prepare must precede each operation. It makes the settled operations durable: otherwise a crash
// could undo a write and the Defragment, which the router repeats, would bring its data back.
func (d *defragmenter) prepare(ctx context.Context) error {
	if !d.synced {
		if err := d.Engine.Sync(ctx); err != nil {
			return err
		}
		d.synced = true
	}
	return d.allowance.refresh(ctx, d.worker)
}

// hasSpace reports whether the group can afford a second copy of some data (MT4).
func (d *defragmenter) hasSpace() bool {
	for _, disk := range d.Engine.Disks().Reports() {
		if disk.Low() {
			return false
		}
	}
	throttled, _ := d.Throttled()
	return !throttled && !d.Disk().Low()
}
