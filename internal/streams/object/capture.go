package object

import (
	"bytes"
	"context"
	"io"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// maxPause is how long a snapshot or a digest of the live state may keep a caller waiting.
const maxPause = 100 * time.Millisecond

// vouchFactor is how many times longer than a snapshot the check that confirms it may take.
const vouchFactor = 10

// errSlow says that the live state was not encoded, and that the caller should use a copy.
var errSlow = errs.New(errs.Busy, "encoding the live state would pause the replica")

// An encoding is Type.Snapshot or Type.Digest, with what a replica knows of its speed.
type encoding struct {
	write func(state any, w io.Writer) error
	quick atomic.Bool // the last run has taken at most maxPause
}

// A sink collects the output of an encoding.
type sink interface {
	io.Writer
	Reset()
}

// An interruptible writer fails with errSlow once stop has returned true.
type interruptible struct {
	io.Writer
	stop    func() bool
	stopped bool
}

func (w *interruptible) Write(p []byte) (int, error) {
	w.stopped = w.stopped || w.stop()
	if w.stopped {
		return 0, errSlow
	}
	return w.Writer.Write(p)
}

// encode writes the state of m to out. It fails with errSlow once stop, which may be nil, returns
// true.
func (r *replica) encode(e *encoding, m *machine, out sink, stop func(taken time.Duration) bool) error {
	out.Reset()
	began := r.sched.Now()
	w := &interruptible{Writer: out, stop: func() bool { return stop != nil && stop(r.sched.Now()-began) }}
	err := m.encode(e.write, w)
	e.quick.Store(r.sched.Now()-began <= maxPause)
	if w.stopped {
		return errSlow
	}
	return err
}

// encodeLive encodes the live state, while updates wait. It fails with errSlow if the state is
// beyond the limit or, unless forced is set, if that takes too long (OB9).
func (r *replica) encodeLive(e *encoding, out sink, l limit, forced bool) (streams.Position, error) {
	r.state.RLock()
	defer r.state.RUnlock()
	switch {
	case r.live == nil:
		return streams.Position{}, errNotServing
	case !l.includes(r.live.at) || !forced && !r.object.typ.Interruptible && !e.quick.Load():
		return streams.Position{}, errSlow
	case forced:
		return r.live.at, r.encode(e, r.live, out, nil)
	}
	return r.live.at, r.encode(e, r.live, out, r.pausedTooLong)
}

// encodeAside encodes the live state however long that takes, and sends callers to the other replicas
// if it is slow. Only run may call it.
func (r *replica) encodeAside(e *encoding, out sink) error {
	r.state.RLock()
	defer r.state.RUnlock()
	defer r.aside.Store(false)
	quick := e.quick.Load() || r.object.typ.Interruptible
	step := func(taken time.Duration) bool {
		r.pulse.beats.Add(1)
		if (!quick || taken > maxPause) && !r.aside.Swap(true) {
			r.publish(func() {})
		}
		return false
	}
	step(0)
	return r.encode(e, r.live, out, step)
}

// pausedTooLong lets a replica for which nobody waits take longer, because a copy costs far more. A
// volatile one must keep up with its stream, and triggers count as waiting.
func (r *replica) pausedTooLong(taken time.Duration) bool {
	o := r.object
	needed := r.waiters.Load() > 0 || o.spec.Volatile || o.options.OnDelivery != nil
	return taken > maxPause && (needed || taken > o.options.HangTimeout/2)
}

// encodeCopy encodes a second copy of the state, which it brings up to the limit or to the live
// one. Updates continue meanwhile. It fails with errs.Stale if the replica lacks the history.
func (r *replica) encodeCopy(
	ctx context.Context, s session.Session, e *encoding, out sink, l limit,
) (at streams.Position, err error) {
	r.mu.Lock()
	head := r.applied
	r.mu.Unlock()
	if head.Time == 0 {
		return at, errNotServing
	}
	err = r.withPast(ctx, s, limit{min(l.version, head.Version), min(l.time, head.Time)}, head, func(m *machine) error {
		at = m.at
		if m.version != at.Version {
			return errs.New(errs.Stale, "a crash has lost version %d", head.Version)
		}
		return r.encode(e, m, out, nil)
	})
	return at, err
}

// snapshot returns the latest state within a limit, and its position. If forced is set, that is the
// live state however long it takes: after a divergence, a copy may descend from a wrong snapshot.
// Otherwise the other replicas confirm the state first, unless s is nil because it stays in this one.
func (r *replica) snapshot(
	ctx context.Context, s session.Session, l limit, forced bool,
) ([]byte, streams.Position, error) {
	var out bytes.Buffer
	r.mu.Lock()
	began := r.sched.Now()
	loads := r.loads
	r.mu.Unlock()
	at, err := r.encodeLive(&r.snapshots, &out, l, forced)
	live := err == nil
	if err == errSlow {
		at, err = r.encodeCopy(ctx, s, &r.snapshots, &out, l)
	}
	if errs.KindOf(err) == errs.Stale && l == unlimited { // a pause is better than no snapshot
		at, err = r.encodeLive(&r.snapshots, &out, l, true)
	}
	if err == nil { // nobody must rely on a snapshot that cannot be loaded
		_, err = restore(r.object.typ, r.shard.index, bytes.NewReader(out.Bytes()), at)
	}
	if err == nil && s != nil && !forced {
		err = r.vouch(ctx, s, at.Time, loads, live, r.object.options.HangTimeout+vouchFactor*(r.sched.Now()-began))
	}
	return out.Bytes(), at, err
}
