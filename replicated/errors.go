package replicated

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"dfs/internal/leaf/errs"
	"dfs/internal/streams/client"
)

// The errors of this package wrap one of these or the error of the context. Test for them with
// [errors.Is].
var (
	ErrInvalid       error = errs.Invalid      // a name, option, type or value is unusable
	ErrNotFound      error = errs.NotFound     // the object does not exist
	ErrLost          error = errs.Lost         // the object may have been given up with its replicas; Delete it
	ErrMismatch      error = errs.Exists       // the object exists with another type or other options
	ErrBusy          error = errs.Busy         // the object or the data directory is in use, or the object is half deleted
	ErrUnknownMethod error = errs.NotSupported // a program lacks the method, or a field that is set
	ErrTooLarge      error = errs.TooLarge     // an argument exceeds MaxArg
	ErrNoSpace       error = errs.NoSpace      // a disk is full; the update was not executed
	ErrFuture        error = errs.Future       // the time or version has not been reached
	ErrGone          error = errs.Stale        // the history, the reply or the update is no longer there
	ErrNotMember     error = errs.Moved        // the host has no replica of the shard
	ErrVolatile      error = errs.NotPermitted // only a persistent object can do that
	ErrDenied        error = errs.AccessDenied // the token does not allow that, or is no longer valid
	ErrUnavailable   error = errs.Unavailable  // a change of the cluster needs nodes that are down
	ErrRolledBack    error = errs.RolledBack   // the cluster has forgotten changes that were durable
	ErrClosed        error = client.ErrClosed  // the object or the node was closed
)

// A MethodError is an error that a method has returned. Only its text crosses the network.
type MethodError struct{ Text string }

// Error returns the text.
func (e *MethodError) Error() string { return e.Text }

// Is reports whether target has the same text, or is what follows a ": " at its end. So [errors.Is]
// finds the sentinel errors of an application, also those wrapped by fmt.Errorf("...: %w", err).
func (e *MethodError) Is(target error) bool {
	var kind errs.Kind
	if errors.As(target, &kind) {
		return false // an error of this package
	}
	return e.Text == target.Error() || strings.HasSuffix(e.Text, ": "+target.Error())
}

// A PanicError says that a method has panicked. An update that panics has no effect: each replica
// logs the stack and rebuilds its state without it, which takes as long as loading a snapshot.
type PanicError struct {
	Method string
	Value  string
}

// Error names the method and the value of the panic.
func (e *PanicError) Error() string { return fmt.Sprintf("method %q panicked: %s", e.Method, e.Value) }

// callError adds the method or operation to an error, which may be nil.
func callError(ctx context.Context, what string, err error) error {
	switch kind := errs.KindOf(err); {
	case err == nil:
		return nil
	case kind == errs.Interrupted && ctx.Err() != nil:
		err = ctx.Err()
	case kind == errs.BeforeBeginning:
		err = errs.New(errs.Stale, "%v", err)
	}
	return fmt.Errorf("replicated: %s: %w", what, err)
}
