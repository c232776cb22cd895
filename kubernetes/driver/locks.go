package driver

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// locks lets one operation at a time run for each key. The zero value is ready to use.
type locks struct {
	mu   sync.Mutex
	held map[string]chan struct{} // closed on release
}

// do runs fn once no other operation runs for key, and returns its result. If ctx ends first, it fails with
// codes.Aborted, or with codes.DeadlineExceeded if fn has begun.
//
// fn then continues, and its context does not end. A system call cannot be cancelled, and a large volume may take
// longer to copy or delete than the caller waits. The repeated call finds the work done.
func do[T any](ctx context.Context, l *locks, key string, fn func(context.Context) (T, error)) (none T, _ error) {
	if deadline, ok := ctx.Deadline(); ok { // the caller would not read a later answer
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-min(time.Until(deadline)/20, time.Second)))
		defer cancel()
	}
	release, ok := l.acquire(ctx, key)
	if !ok {
		return none, status.Errorf(codes.Aborted, "an earlier operation on %s is still running; try again", key)
	}
	var result T
	done := make(chan error, 1)
	go func() {
		defer release()
		var err error
		result, err = fn(context.WithoutCancel(ctx))
		done <- err
	}()
	select {
	case err := <-done:
		return result, err
	case <-ctx.Done():
		return none, status.Errorf(codes.DeadlineExceeded,
			"the operation on %s takes longer, and continues; Kubernetes tries again by itself", key)
	}
}

// acquire waits for the lock of key, and reports false if ctx ends first. It takes a free lock even then.
func (l *locks) acquire(ctx context.Context, key string) (release func(), ok bool) {
	for {
		l.mu.Lock()
		released, busy := l.held[key]
		if !busy {
			if l.held == nil {
				l.held = map[string]chan struct{}{}
			}
			released = make(chan struct{})
			l.held[key] = released
		}
		l.mu.Unlock()
		if !busy {
			return func() {
				l.mu.Lock()
				defer l.mu.Unlock()
				delete(l.held, key)
				close(released)
			}, true
		}
		select {
		case <-released:
		case <-ctx.Done():
			return nil, false
		}
	}
}

// ifFree runs fn unless an operation runs for key.
func (l *locks) ifFree(key string, fn func()) {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	if release, ok := l.acquire(ended, key); ok {
		defer release()
		fn()
	}
}
