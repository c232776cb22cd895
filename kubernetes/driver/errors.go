package driver

import (
	"errors"
	"syscall"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// kindCodes has the codes that the CSI specification gives to the errors of dfs. Any other kind is codes.Internal.
var kindCodes = map[errs.Kind]codes.Code{
	errs.Invalid:      codes.InvalidArgument,
	errs.NotFound:     codes.NotFound,
	errs.Exists:       codes.AlreadyExists,
	errs.Range:        codes.OutOfRange,
	errs.Busy:         codes.FailedPrecondition,
	errs.NotSupported: codes.FailedPrecondition,
	errs.AccessDenied: codes.Unauthenticated,
	errs.NoSpace:      codes.ResourceExhausted,
	errs.OverQuota:    codes.ResourceExhausted,
	errs.TooManyLinks: codes.ResourceExhausted,
	errs.TooLarge:     codes.ResourceExhausted,
	errs.Unavailable:  codes.Unavailable,
	errs.Interrupted:  codes.Unavailable,
	errs.Fenced:       codes.Unavailable,
}

const hintCluster = "run dfs status on a node; Kubernetes tries again by itself"

// toStatus returns the gRPC error for any error.
func toStatus(err error) error {
	if _, ok := status.FromError(err); ok {
		return err
	}
	code, ok := kindCodes[errs.KindOf(err)]
	var errno syscall.Errno
	switch errors.As(err, &errno); {
	case ok:
	case errno == syscall.EIO, errno == syscall.ENOTCONN, errno == syscall.ECONNABORTED, errno == syscall.ESTALE:
		code, err = codes.Unavailable, errs.Wrap(errs.Unavailable, err, "dfs does not answer")
	case errno == syscall.ENOSPC, errno == syscall.EDQUOT:
		code, err = codes.ResourceExhausted, hint.Add(err, "free some space; dfs status and dfs quota on a node say where")
	default:
		code = codes.Internal
	}
	if code == codes.Unavailable && hint.Of(err) == "" {
		err = hint.Add(err, hintCluster)
	}
	return status.Error(code, hint.Text(err))
}

// invalid returns an errs.Invalid error whose hint is next.
func invalid(next, format string, args ...any) error {
	return hint.Add(errs.New(errs.Invalid, format, args...), "%s", next)
}

// require fails with errs.Invalid unless the fields of a request, given as pairs of a name and a value, are set.
func require(fields ...string) error {
	for i := 0; i < len(fields); i += 2 {
		if fields[i+1] == "" {
			return errs.New(errs.Invalid, "the request has no %s", fields[i])
		}
	}
	return nil
}
