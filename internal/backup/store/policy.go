package store

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v7"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

const (
	// The pauses between the attempts at a request double from firstPause to maxPause, and vary by
	// half. A store that throttles refuses single requests, so a short first pause usually suffices.
	firstPause, maxPause = 10 * time.Millisecond, 3 * time.Second
	// maxRetryAfter bounds the pause that a server can demand.
	maxRetryAfter = time.Minute
	// noticeAfter is how long a request may make no progress before Policy.Waiting hears of it.
	noticeAfter = 3 * time.Second
)

// A Policy says for how long a store repeats a request whose answer means Again. It applies to each
// request, such as one page of a listing, so a call of many requests is no more likely to fail for
// good than its worst request. Callers must not add loops of their own.
//
// The zero Policy repeats nothing.
type Policy struct {
	// Patience counts from the time at which a request first stopped making progress. An attempt that
	// fails after that time is the last.
	Patience time.Duration
	// Waiting, unless it is nil, is told every few seconds why a request has not succeeded yet. It may
	// be called concurrently.
	Waiting func(error)
}

// WithPolicy returns the same store with another Policy.
func WithPolicy(s Store, p Policy) Store {
	switch s := s.(type) {
	case *bucket:
		changed := *s
		changed.policy = p
		return &changed
	case repeating:
		return repeating{s.Store, p}
	}
	return repeating{s, p}
}

// WithPatience is like WithPolicy, but keeps Policy.Waiting.
func WithPatience(s Store, patience time.Duration) Store {
	var p Policy
	switch s := s.(type) {
	case *bucket:
		p = s.policy
	case repeating:
		p = s.policy
	}
	p.Patience = patience
	return WithPolicy(s, p)
}

// A timedError means Again, and has an effect on the timing of the next attempt.
type timedError struct {
	error
	retryAfter time.Duration // the least pause, at the server's demand
	silence    time.Duration // for how long the attempt had made no progress
}

func (e timedError) Unwrap() error { return e.error }

// A schedule is the backoff.BackOff of one request.
type schedule struct {
	backoff.ExponentialBackOff
	patience time.Duration
	since    time.Time             // zero until an attempt has failed
	failure  atomic.Pointer[error] // of the last attempt
}

func (s *schedule) NextBackOff() time.Duration {
	timed, _ := errors.AsType[timedError](*s.failure.Load())
	if s.since.IsZero() {
		s.since = time.Now().Add(-timed.silence)
	}
	if time.Since(s.since) >= s.patience {
		return backoff.Stop
	}
	return min(timed.retryAfter, maxRetryAfter) + s.ExponentialBackOff.NextBackOff()
}

var errNoAnswerYet = errs.New(errs.Unavailable, "no answer yet")

// repeat calls attempt until its error does not mean Again, and returns the last error. attempt may
// call progress to show that data is flowing. what describes the request for Policy.Waiting.
func (p Policy) repeat(ctx context.Context, what string, attempt func(progress func()) error) error {
	s := &schedule{patience: p.Patience, ExponentialBackOff: backoff.ExponentialBackOff{
		InitialInterval: firstPause, MaxInterval: maxPause, Multiplier: 2, RandomizationFactor: 0.5,
	}}
	s.failure.Store(&errNoAnswerYet)
	progress := func() {}
	if p.Waiting != nil {
		notice := startNotice(func() { p.Waiting(describeWait(what, *s.failure.Load())) })
		defer notice.stop()
		progress = notice.postpone
	}
	var last error
	_, _ = backoff.Retry(ctx, func() (any, error) { // the result adds nothing to last
		err := attempt(progress)
		last = err
		if Judge(err) != Again {
			return nil, nil
		}
		s.failure.Store(&err)
		return nil, err
	}, backoff.WithBackOff(s), backoff.WithMaxElapsedTime(0))
	if Judge(last) == Again && ctx.Err() != nil {
		return tasks.Interrupted(ctx)
	}
	return last
}

// A notice calls a function every noticeAfter.
type notice struct {
	timer   *time.Timer
	stopped atomic.Bool
}

func startNotice(fn func()) *notice {
	n := &notice{}
	started := make(chan struct{})
	n.timer = time.AfterFunc(noticeAfter, func() {
		<-started
		if !n.stopped.Load() {
			fn()
			n.postpone()
		}
	})
	close(started)
	return n
}

func (n *notice) postpone() { n.timer.Reset(noticeAfter) }

func (n *notice) stop() {
	n.stopped.Store(true)
	n.timer.Stop()
}

func describeWait(what string, cause error) error {
	if timed, ok := errors.AsType[timedError](cause); ok && timed.retryAfter > 0 {
		return errs.New(errs.Unavailable, "waiting to %s: %v; the server asks for a pause of %v",
			what, cause, timed.retryAfter)
	}
	return errs.Wrap(errs.Unavailable, cause, "waiting to %s", what)
}

// A repeating applies a Policy to a store in which each call is one request, such as a directory.
type repeating struct {
	Store
	policy Policy
}

func repeatCall[T any](ctx context.Context, r repeating, verb, name string, fn func() (T, error)) (result T, _ error) {
	err := r.policy.repeat(ctx, verb+" "+r.Location().URL(name), func(func()) (err error) {
		result, err = fn()
		return err
	})
	return result, err
}

func (r repeating) Require(m Marker) Store { return repeating{r.Store.Require(m), r.policy} }

func (r repeating) Create(ctx context.Context, name string, data []byte, pace Pace) error {
	_, err := repeatCall(ctx, r, "write", name, func() (any, error) { return nil, r.Store.Create(ctx, name, data, pace) })
	return err
}

func (r repeating) Read(ctx context.Context, o Object) ([]byte, error) {
	return repeatCall(ctx, r, "read", o.Name, func() ([]byte, error) { return r.Store.Read(ctx, o) })
}

func (r repeating) Probe(ctx context.Context, o Object) error {
	_, err := repeatCall(ctx, r, "read", o.Name, func() (any, error) { return nil, r.Store.Probe(ctx, o) })
	return err
}

func (r repeating) Stat(ctx context.Context, name string) (Object, error) {
	return repeatCall(ctx, r, "look for", name, func() (Object, error) { return r.Store.Stat(ctx, name) })
}

func (r repeating) List(ctx context.Context, prefix string) ([]Object, error) {
	return repeatCall(ctx, r, "list", prefix, func() ([]Object, error) { return r.Store.List(ctx, prefix) })
}

func (r repeating) Dirs(ctx context.Context) ([]string, error) {
	return repeatCall(ctx, r, "list", "", func() ([]string, error) { return r.Store.Dirs(ctx) })
}

func (r repeating) Delete(ctx context.Context, name string) error {
	_, err := repeatCall(ctx, r, "delete", name, func() (any, error) { return nil, r.Store.Delete(ctx, name) })
	return err
}
