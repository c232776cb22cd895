package replicated

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/streams/object"
)

// A Watcher notifies a program of the updates of a shard, whether or not it has a replica. It holds a few
// MiB at most, or one batch of replies, and delays nobody if it is slow. It needs no closing, and is not
// safe for concurrent use.
type Watcher struct {
	watcher  *object.Watcher
	triggers map[object.Method][]Trigger
}

// Watch returns a watcher of the updates that are delivered from now on and have one of the triggers. To
// follow a state, call Watch, then query the state, and ignore the updates that it had already. Watch
// fails with [ErrInvalid] if there is no trigger, or one of another type.
func (s Shard[T]) Watch(ctx context.Context, triggers ...Trigger) (_ *Watcher, err error) {
	defer func() { err = callError(ctx, "watch", err) }()
	if err := s.check(); err != nil {
		return nil, err
	} else if len(triggers) == 0 {
		return nil, errs.New(errs.Invalid, "no trigger is given")
	}
	w := new(Watcher)
	if w.triggers, err = byMethod(s.typ, triggers); err != nil {
		return nil, err
	}
	if w.watcher, err = s.shard.Watch(ctx, slices.Sorted(maps.Keys(w.triggers))); err != nil {
		return nil, err
	}
	return w, nil
}

// Next waits for the next update that has succeeded, and calls its triggers on this goroutine, with
// [Delivery.Leader] false. It sees each update once and in order, also while nodes and hosts fail.
//
// Next fails with [ErrGone] where there may be a gap: no replica has the reply any more (they are kept
// for a minute, within 32 MiB), the history was trimmed, a failure of all nodes has undone updates, or a
// volatile shard has started empty. The watcher then continues with the updates that are delivered after
// the error, so the program should query the state again. Next also fails with ErrGone for an
// update that does not fit this program's types. If ctx ends, nothing is missed.
func (w *Watcher) Next(ctx context.Context) error {
	d, err := w.watcher.Next(ctx)
	if err != nil {
		return callError(ctx, "watch", err)
	}
	for _, trigger := range w.triggers[d.Method] {
		err = cmp.Or(err, trigger.run(d))
	}
	return callError(ctx, "watch", err)
}
