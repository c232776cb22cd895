package loop

import "dfs/internal/leaf/errs"

// ErrStopped is the error of calls to an engine that was closed without a failure.
var ErrStopped = errs.New(errs.Unavailable, "the node was stopped")

// Fail stops the replica after an error. It acknowledges nothing from then on.
func (l *Loop) Fail(err error) {
	if l.failed.CompareAndSwap(nil, &err) {
		l.Logger.Error("replica failed; stopping", "err", err)
		l.fatal <- err
	}
}

// Restart stops the replica for an expected reason, after which its owner starts a new one.
func (l *Loop) Restart(reason error) {
	if l.failed.CompareAndSwap(nil, &reason) {
		l.Logger.Warn("restarting replica", "reason", reason)
		l.fatal <- reason
	}
}

// Err returns the first argument of Fail or Restart, or nil.
func (l *Loop) Err() error {
	if e := l.failed.Load(); e != nil {
		return *e
	}
	return nil
}

// Fatal returns a channel that delivers that error once.
func (l *Loop) Fatal() <-chan error { return l.fatal }

// StopWork drops the work that is queued in the default pool, and waits for the running work.
func (l *Loop) StopWork() { l.workers.stop() }

// Close releases the goroutines that wait for the event loop. Call it once.
func (l *Loop) Close() { close(l.closed) }

// Closed returns a channel that Close closes.
func (l *Loop) Closed() <-chan struct{} { return l.closed }

// StoppedError is the error of calls after Close. It names the failure that stopped the node, if
// any, because a caller may report its own error before the owner of the engine has seen that.
func (l *Loop) StoppedError() error {
	if err := l.Err(); err != nil {
		return errs.New(errs.Unavailable, "the node was stopped: %v", err)
	}
	return ErrStopped
}

// IsClosed reports whether c is closed, without blocking. Nothing may ever be sent on c.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
