package store

import (
	"context"
	"io"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
)

// A call is the context of one attempt at a request. It ends if the attempt makes no progress for some time.
// A deadline would not do, because a Pace can stretch an upload to any length.
type call struct {
	context.Context
	cancel  context.CancelCauseFunc
	silence time.Duration
	timer   *time.Timer
}

// watch calls fn, whose context ends after a silence without progress.
func watch(ctx context.Context, silence time.Duration, fn func(*call) error) error {
	c := &call{silence: silence}
	c.Context, c.cancel = context.WithCancelCause(ctx)
	defer c.cancel(nil)
	c.timer = time.AfterFunc(silence, func() {
		err := hint.Add(errs.New(errs.Unavailable, "no answer for %v", silence),
			"check the server that has the backup, and the network to it")
		c.cancel(timedError{error: err, silence: silence})
	})
	defer c.timer.Stop()

	err := fn(c)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return tasks.Interrupted(ctx)
	case c.Err() != nil:
		return context.Cause(c)
	}
	return err
}

// named begins an error with what, such as "read s3://bucket/name". It returns nil for nil.
func named(what string, err error) error {
	if err == nil {
		return nil
	}
	return errs.Wrap(errs.KindOf(err), err, "%s", what)
}

// progress restarts the wait.
func (c *call) progress() {
	if c.Err() == nil {
		c.timer.Reset(c.silence)
	}
}

// pay calls pace, which may be nil, for n bytes. The timer stops meanwhile, or else a low bandwidth
// limit would look like a store that hangs. An error of pace ends the call and becomes its error.
func (c *call) pay(pace Pace, n int) error {
	if pace != nil && c.Err() == nil {
		c.timer.Stop()
		if err := pace(c, n); err != nil {
			c.cancel(err)
		}
	}
	c.progress()
	return c.Err()
}

// A watchedReader reports each read as progress.
type watchedReader struct {
	io.Reader
	progress func()
}

func (r watchedReader) Read(p []byte) (int, error) {
	defer r.progress()
	return r.Reader.Read(p)
}

// threads limits the goroutines in system calls that cannot be interrupted. Without a limit, each attempt on a
// hung share would hold another thread and another object's data.
type threads chan struct{}

func newThreads() threads { return make(threads, 16) }

// detach runs fn in a goroutine, and returns its result. If ctx ends first, detach returns at once,
// and fn goes on running.
func detach[T any](ctx context.Context, limit threads, fn func() (T, error)) (T, error) {
	var zero T
	if err := ctx.Err(); err != nil {
		return zero, err
	}
	select {
	case limit <- struct{}{}:
	case <-ctx.Done():
		return zero, ctx.Err()
	}
	var (
		value T
		err   error
		done  = make(chan struct{})
	)
	go func() {
		value, err = fn()
		<-limit
		close(done)
	}()
	select {
	case <-done:
		return value, err
	case <-ctx.Done():
		return zero, ctx.Err()
	}
}
