package node

import (
	"context"
	"reflect"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/retention"
	"dfs/shards"
)

// Space that nothing needs which is kept is given back in the background (shards.Sweep).
const (
	sweepLook = time.Second    // how often it is asked whether moments were let go
	sweepRest = 10             // a sweep is followed by a rest that is so many times as long
	sweepRate = 64 << 20       // bytes a second are worked on, unless the disk is low
	sweepEach = 24 * time.Hour // even if no moment was let go: the order of long ago may go (shards.Config.CatchUp)
)

// spared is what a sweep leaves alone.
type spared struct {
	kept  retention.Kept
	pins  retention.Pins
	trims uint64
}

// lastSweep is what decides when the next sweep is due.
type lastSweep struct {
	spared
	began      time.Time
	rested     time.Time // the end of the rest after it
	room       int64     // on the disk when it began or ended, whichever is more
	unfinished bool      // see shards.Sweep
}

// due reports whether to sweep. On a low disk the rest is cut short, and shrinking room is a reason
// too, because it makes more segments worth packing. It is also cut short while a producer that is
// over its history budget uses up room.
func (l lastSweep) due(now time.Time, current spared, disk shards.Disk) bool {
	changed := !reflect.DeepEqual(current, l.spared)
	shrunk := l.room-disk.Room > max(l.room/4, 1<<20) || disk.Full() && l.room > 0
	outrun := current.trims != l.trims && l.room-disk.Room > min(l.room/8, 256<<20)
	if disk.Low() && (changed || shrunk) || outrun {
		return true
	}
	return now.After(l.rested) && (changed || l.unfinished || now.Sub(l.began) >= sweepEach)
}

// sweepOften gives back space until ctx ends.
func (n *instance) sweepOften(ctx context.Context) {
	var last lastSweep
	var deadRows int64 // bytes deleted from the index since it was compacted
	for pause(ctx, sweepLook) == nil {
		began, disk := time.Now(), n.space.disk()
		if !last.due(began, spared{n.engine.Kept(), n.engine.Pins(), n.engine.Trims()}, disk) {
			continue
		}
		s := n.engine.NewSweep(n.sweepPace(ctx))
		if s == nil {
			continue
		}
		err := n.sweep(ctx, s)
		if deadRows += s.RowBytes; err == nil {
			deadRows, err = n.compactIndex(ctx, deadRows)
		}
		rest := sweepRest * time.Since(began)
		if err != nil && ctx.Err() == nil {
			n.log.Error("cannot give back the space of what is not kept", "err", err)
			rest = max(rest, sweepRest*time.Minute)
		} else if s.Unfinished && (s.Freed > 0 || !last.unfinished) {
			rest = 0
		}
		last = lastSweep{
			spared: spared{s.Kept, s.Pins, s.Trims}, began: began, rested: time.Now().Add(rest),
			room: max(disk.Room, n.space.disk().Room), unfinished: s.Unfinished || err != nil,
		}
	}
}

// compactIndex reclaims the space of deleted rows if the disk is low and they matter: by itself the
// index compacts only when it is written to. It returns how many of the dead bytes remain.
func (n *instance) compactIndex(ctx context.Context, dead int64) (int64, error) {
	disk, size := n.space.disk(), n.kv.Size()
	worth := disk.Low() && min(dead, size) > max(disk.Room/8, size/16, 1<<20)
	if !worth || needFree(n.data.Path, indexRoom) != nil {
		return dead, nil
	}
	if err := n.kv.Flush(); err != nil || needFree(n.data.Path, n.kv.Size()+indexRoom/4) != nil {
		return dead, err
	}
	return 0, n.kv.Compact(ctx)
}

// sweep runs a sweep to its end.
func (n *instance) sweep(ctx context.Context, s *shards.Sweep) error {
	began := n.clock()
	for more := true; more; {
		var err error
		if more, err = s.Next(ctx); err != nil {
			return err
		}
	}
	if s.Freed > 0 {
		ended := n.clock()
		n.log.Info("gave back the space of what is not kept any more", "log", Size(s.Freed>>20<<20), "rows", s.Rows, "took", ended.Sub(began).Round(time.Millisecond))
		n.mu.Lock()
		defer n.mu.Unlock()
		n.swept = &control.Sweep{Ended: ended, Freed: s.Freed, Rows: s.Rows}
	}
	return nil
}

// sweepPace returns a function that keeps who calls it before each piece of work to sweepRate.
func (n *instance) sweepPace(ctx context.Context) func(bytes int) error {
	ahead := 0
	return func(bytes int) error {
		if ahead += bytes; ahead < sweepRate/100 {
			return nil
		}
		wait := time.Duration(ahead) * time.Second / sweepRate
		if ahead = 0; n.space.disk().Low() {
			wait = 0
		}
		return pause(ctx, wait)
	}
}

// pause waits, and fails with errs.Interrupted when ctx ends.
func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return errs.New(errs.Interrupted, "this node is stopping")
	case <-time.After(d):
		return nil
	}
}
