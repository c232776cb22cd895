package node

import (
	"context"
	"reflect"
	"time"

	"dfs/control"
	"dfs/errs"
	"dfs/retention"
)

// Space that nothing needs which is kept is given back in the background (shards.Sweep).
const (
	sweepLook = time.Second    // how often it is asked whether moments were let go
	sweepRest = 10             // a sweep is followed by a rest that is so many times as long
	sweepRate = 64 << 20       // bytes a second are worked on, unless the disk is low
	sweepEach = 24 * time.Hour // even if no moment was let go: the order of long ago may go (shards.Config.CatchUp)
	sweepHurt = 10             // the disk is low when less than one part in so many is free
)

// spared is what a sweep leaves alone.
type spared struct {
	kept retention.Kept
	pins retention.Pins
}

// sweepOften gives back space until ctx ends.
func (n *instance) sweepOften(ctx context.Context) {
	var done spared
	var last time.Time
	wait := sweepLook
	for pause(ctx, wait) == nil {
		wait = sweepLook
		if reflect.DeepEqual(spared{n.engine.Kept(), n.engine.Pins()}, done) && time.Since(last) < sweepEach {
			continue
		}
		began := time.Now()
		last = began
		kept, err := n.sweep(ctx)
		took := time.Since(began)
		if err != nil && ctx.Err() == nil {
			n.log.Error("cannot give back the space of what is not kept", "err", err)
			took = max(took, time.Minute)
		} else if err == nil {
			done = kept
		}
		if !n.space.low() {
			wait = max(sweepLook, sweepRest*took)
		}
	}
}

// sweep gives back once what can be, and returns what was kept then.
func (n *instance) sweep(ctx context.Context) (spared, error) {
	began := n.clock()
	s := n.engine.NewSweep(n.sweepPace(ctx))
	if s == nil {
		return spared{}, nil
	}
	for more := true; more; {
		var err error
		if more, err = s.Next(ctx); err != nil {
			return spared{}, err
		}
	}
	if s.Freed > 0 {
		ended := n.clock()
		n.log.Info("gave back the space of what is not kept any more", "log", Size(s.Freed>>20<<20), "rows", s.Rows, "took", ended.Sub(began).Round(time.Millisecond))
		n.mu.Lock()
		defer n.mu.Unlock()
		n.swept = &control.Sweep{Ended: ended, Freed: s.Freed, Rows: s.Rows}
	}
	return spared{s.Kept, s.Pins}, nil
}

// sweepPace returns a function that keeps who calls it before each piece of work to sweepRate.
func (n *instance) sweepPace(ctx context.Context) func(bytes int) error {
	ahead := 0
	return func(bytes int) error {
		if ahead += bytes; ahead < sweepRate/100 {
			return nil
		}
		wait := time.Duration(ahead) * time.Second / sweepRate
		if ahead = 0; n.space.low() {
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
