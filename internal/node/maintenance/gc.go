package maintenance

import (
	"context"
	"reflect"
	"sync/atomic"
	"time"

	"dfs/internal/control"
	"dfs/internal/index"
	"dfs/internal/node/config"
	"dfs/internal/node/datadir"
	"dfs/internal/retention"
	"dfs/shards"
)

const (
	gcPollPeriod  = time.Second    // how often to check whether a run is due
	gcIdleFactor  = 10             // pause after a run, as a multiple of its duration
	gcRate        = 64 << 20       // bytes per second, unless disk space is low
	gcMaxInterval = 24 * time.Hour // records also expire by age (shards.Config.CatchUp)
)

// gcRoots determines which data a run must preserve.
type gcRoots struct {
	retained retention.Retained
	pins     retention.Pins
	trims    uint64
}

// lastRun describes the previous run, to schedule the next.
type lastRun struct {
	gcRoots
	began      time.Time
	idleUntil  time.Time // end of the pause after the run
	free       int64     // free bytes at its start or end, whichever is more
	unfinished bool      // the run failed or left work to do
}

// due reports whether to start a run. When disk space is low the pause is skipped, and shrinking
// space also triggers a run, because it makes more segments worth compacting. The pause is also
// skipped while a producer that is over its history budget uses up space.
func (l lastRun) due(now time.Time, current gcRoots, disk shards.Disk) bool {
	changed := !reflect.DeepEqual(current, l.gcRoots)
	shrunk := l.free-disk.Available > max(l.free/4, 1<<20) || disk.Full() && l.free > 0
	outrun := current.trims != l.trims && l.free-disk.Available > min(l.free/8, 256<<20)
	if disk.Low() && (changed || shrunk) || outrun {
		return true
	}
	return now.After(l.idleUntil) && (changed || l.unfinished || now.Sub(l.began) >= gcMaxInterval)
}

// GC schedules and throttles the engine's garbage collection, which frees the space of expired
// history by log compaction. Each node runs it independently.
type GC struct {
	*Env
	KV   *index.Pebble      // the store below Index
	Dir  string             // the data directory
	Disk func() shards.Disk // returns the current disk space

	last atomic.Pointer[control.GC]
}

// Last returns the result of the latest run that freed space, or nil.
func (g *GC) Last() *control.GC { return g.last.Load() }

// Run collects garbage whenever a run is due, until ctx ends.
func (g *GC) Run(ctx context.Context) {
	var last lastRun
	var deadRows int64 // bytes deleted from the index since it was compacted
	for Sleep(ctx, gcPollPeriod) == nil {
		began, disk := time.Now(), g.Disk()
		if !last.due(began, gcRoots{g.Engine.Retained(), g.Engine.Pins(), g.Engine.Trims()}, disk) {
			continue
		}
		s := g.Engine.NewGC(g.throttle(ctx))
		if s == nil {
			continue
		}
		err := g.collect(ctx, s)
		deadRows += s.RowBytes
		if err == nil {
			deadRows, err = g.compactIndex(ctx, deadRows)
		}
		idle := gcIdleFactor * time.Since(began)
		if err != nil && ctx.Err() == nil {
			g.Logger.Error("garbage collection failed", "err", err)
			idle = max(idle, gcIdleFactor*time.Minute)
		} else if s.Unfinished && (s.Freed > 0 || !last.unfinished) {
			idle = 0
		}
		last = lastRun{
			gcRoots: gcRoots{s.Retained, s.Pins, s.Trims}, began: began, idleUntil: time.Now().Add(idle),
			free: max(disk.Available, g.Disk().Available), unfinished: s.Unfinished || err != nil,
		}
	}
}

// compactIndex reclaims the space of deleted rows if the disk is low and they matter: by itself the
// index compacts only when it is written to. It returns how many of the dead bytes remain.
func (g *GC) compactIndex(ctx context.Context, dead int64) (int64, error) {
	disk, size := g.Disk(), g.KV.Size()
	worth := disk.Low() && min(dead, size) > max(disk.Available/8, size/16, 1<<20)
	if !worth || datadir.NeedFree(g.Dir, datadir.IndexHeadroom) != nil {
		return dead, nil
	}
	if err := g.KV.Flush(); err != nil || datadir.NeedFree(g.Dir, g.KV.Size()+datadir.IndexHeadroom/4) != nil {
		return dead, err
	}
	return 0, g.KV.Compact(ctx)
}

// collect performs one run and records its result.
func (g *GC) collect(ctx context.Context, s *shards.GC) error {
	began := g.Clock()
	for more := true; more; {
		var err error
		if more, err = s.Next(ctx); err != nil {
			return err
		}
	}
	if s.Freed > 0 {
		ended := g.Clock()
		g.Logger.Info("garbage collection gave back disk space",
			"log", config.Size(s.Freed>>20<<20), "rows", s.Rows, "took", ended.Sub(began).Round(time.Millisecond))
		g.last.Store(&control.GC{Ended: ended, Freed: s.Freed, Rows: s.Rows})
	}
	return nil
}

// throttle returns a function that limits a run to gcRate. The run calls it before each unit of
// work.
func (g *GC) throttle(ctx context.Context) func(bytes int) error {
	ahead := 0
	return func(bytes int) error {
		ahead += bytes
		if ahead < gcRate/100 {
			return nil
		}
		wait := time.Duration(ahead) * time.Second / gcRate
		ahead = 0
		if g.Disk().Low() {
			wait = 0
		}
		return Sleep(ctx, wait)
	}
}
