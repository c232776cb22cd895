package store

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"
	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// This file decides what the answers of a store mean. classifyS3 and classifyFile turn the answers
// into errors, and Judge tells the callers what to conclude from an error.

// A Meaning is what a caller may conclude from the result of a call.
type Meaning int

const (
	// OK means that the call has succeeded.
	OK Meaning = iota
	// Again means that the store is busy or out of reach, or that its reply was incomplete. The
	// store has repeated the request for as long as its Policy allows. The error says nothing about
	// the object. A caller that finds the store working otherwise passes the error to OfOneObject.
	Again
	// Gone means that the store has no such object. Only Find has enough evidence for a report.
	Gone
	// Damaged means that waiting will not bring the right bytes. No answer of a server has this
	// meaning. A reader has got a complete object that fails its checksum, or has learned from Find
	// that an object of the backup is missing. An object that is larger than MaxSize cannot be right
	// either.
	Damaged
	// Archived means that the object exists, and can be read once the user has thawed the object.
	Archived
	// Denied means that the credentials are missing or wrong, or do not allow the request.
	Denied
	// Unreadable means that the store has failed to return one object for another reason, such as a
	// bad sector. Other objects may be readable, and this object may be readable later.
	Unreadable
	// Other is any other failure. It says nothing about the object.
	Other
)

var (
	// ErrArchived is in the error of a Read or a Probe that means Archived.
	ErrArchived = errs.New(errs.IO, "the object is archived, and must be thawed first")
	// ErrUnreadable is in the error of a Read that means Unreadable.
	ErrUnreadable = errs.New(errs.IO, "the store cannot read the object")
	// ErrInternal is in the error of a request to which the server has answered that it has failed
	// itself, and not that it is busy.
	ErrInternal = errs.New(errs.Unavailable, "internal error of the server")
)

// A marked is an error for which errors.Is also finds a mark. The mark changes neither text nor kind.
type marked struct {
	error
	mark error
}

func (m marked) Unwrap() error { return m.error }

func (m marked) Is(target error) bool { return target == m.mark }

// OfOneObject makes an error mean Unreadable. The caller must have seen the store answer for another
// object. The result keeps the text and the kind of err.
func OfOneObject(err error) error {
	if Judge(err) == Again {
		err = hint.Add(err, "the target answers for other objects; try again later")
	}
	return marked{err, ErrUnreadable}
}

// MayBePermanent reports whether an error that means Unreadable shows a fault of the store. It is
// false for throttling and for a denial, which are no reason to give an object up.
func MayBePermanent(err error) bool {
	return errs.KindOf(err) == errs.IO || errors.Is(err, ErrInternal)
}

// Judge returns the meaning of an error from a Store, or from the decoding of an object.
func Judge(err error) Meaning {
	switch kind := errs.KindOf(err); {
	case kind == errs.OK:
		return OK
	case errors.Is(err, ErrUnreadable):
		return Unreadable
	case kind == errs.Unavailable:
		return Again
	case kind == errs.NotFound && !errors.Is(err, ErrNoStore) && !errors.Is(err, ErrNoMarker):
		return Gone
	case kind == errs.Corrupt || kind == errs.TooLarge:
		return Damaged
	case kind == errs.AccessDenied:
		return Denied
	case errors.Is(err, ErrArchived):
		return Archived
	}
	return Other
}

// Find returns the object with a name. Its error means Gone only if the store denies having the
// object both in a listing and when asked for the name.
//
// Neither answer would do alone. A listing may be stale, and lack a recent object. A request by
// name does not see past a delete marker, which an attacker may have added.
func Find(ctx context.Context, s Store, name string) (Object, error) {
	current, err := s.Stat(ctx, name)
	meaning := Judge(err)
	// A directory has no versions, and a listing would read all of its names. Amazon S3 answers
	// "denied" for a missing object if the right to list is limited to a prefix.
	if s.Location().IsDir() || meaning != OK && meaning != Gone && meaning != Denied {
		return current, err
	}
	listed, err := s.List(ctx, name)
	switch {
	case err != nil:
		return Object{}, err
	case len(listed) > 0 && listed[0].Name == name:
		return listed[0], nil
	case meaning == OK:
		return current, nil
	}
	return Object{}, errs.Wrap(errs.NotFound, errNoObject, "look for %s", s.Location().URL(name))
}

// Has reports whether Find would return an object. It takes only one request if the object exists.
func Has(ctx context.Context, s Store, name string) (bool, error) {
	_, err := s.Stat(ctx, name)
	if meaning := Judge(err); meaning == Gone || meaning == Denied {
		_, err = Find(ctx, s, name)
	}
	if Judge(err) == Gone {
		return false, nil
	}
	return err == nil, err
}

// temporaryCodes are the errors of S3 that mean Again, whatever their HTTP status.
var temporaryCodes = []string{
	"SlowDown", "Throttling", "ThrottlingException", "RequestLimitExceeded", "RequestThrottled", "TooManyRequests",
	"RequestTimeout", "BadDigest", "IncompleteBody", "ConditionalRequestConflict", "OperationAborted",
}

// statusClientClosed is how nginx reports a request that it has given up.
const statusClientClosed = 499

// classifyS3 gives a kind and a hint to an error of the S3 client.
func (b *bucket) classifyS3(s *session, err error) error {
	if final, ok := errors.AsType[finalError](err); ok {
		return final.cause
	}
	if errs.KindOf(err) != errs.IO {
		return err
	}
	r := responseOf(err)
	text := s.describe(err)
	fail := func(kind errs.Kind, advice string, args ...any) error {
		return hint.Add(errs.New(kind, "%s", text), advice, args...)
	}

	var certificate *tls.CertificateVerificationError
	switch {
	case errors.As(err, &certificate):
		return fail(errs.Invalid, caHint)
	case r.Code == "NoSuchBucket":
		return b.missing()
	case r.Code == "NoSuchKey" || r.Code == "NoSuchVersion":
		return errNoObject
	case r.StatusCode == http.StatusPreconditionFailed:
		return errExists
	case wrongRegion(err):
		return fail(errs.Invalid, "set AWS_REGION to the region of the bucket")
	case r.Code == "RequestTimeTooSkewed":
		return fail(errs.AccessDenied, "correct the clock of this machine or of the server")
	case r.Code == "InvalidObjectState":
		return hint.Add(ErrArchived, "thaw it, as with: aws s3api restore-object")
	case isFull(r):
		return fail(errs.NoSpace, noSpaceHint)
	case unimplemented(err):
		return fail(errs.NotSupported, "check that %s is an S3 server", b.server)
	case r.StatusCode == 0 || r.StatusCode >= 500 || r.StatusCode == http.StatusTooManyRequests ||
		r.StatusCode == http.StatusRequestTimeout || r.StatusCode == statusClientClosed ||
		slices.Contains(temporaryCodes, r.Code):
		err := fail(errs.Unavailable, "check the server %s, and the network to it", b.server)
		if r.StatusCode == http.StatusInternalServerError && !slices.Contains(temporaryCodes, r.Code) {
			return marked{err, ErrInternal}
		}
		return err
	case r.StatusCode == http.StatusForbidden || r.StatusCode == http.StatusUnauthorized ||
		r.Code == "ExpiredToken" || r.Code == "InvalidToken" || r.Code == "InvalidTokenId":
		return fail(errs.AccessDenied, "check the AWS credentials, and what they may do in the bucket %s", b.name)
	}
	return errs.New(errs.IO, "%s", text)
}

func responseOf(err error) (r minio.ErrorResponse) {
	errors.As(err, &r)
	return r
}

func wrongRegion(err error) bool {
	r := responseOf(err)
	return r.StatusCode == http.StatusMovedPermanently || r.Code == "InvalidRegion" ||
		r.Code == "AuthorizationHeaderMalformed"
}

// locked reports whether object lock has refused a deletion. Only MinIO has an error code for that
// case, so locked also looks at the wording of the message.
func locked(err error) bool {
	r := responseOf(err)
	message := strings.ToLower(r.Message)
	return r.Code == "ObjectLocked" || r.StatusCode/100 == 4 &&
		(strings.Contains(message, "worm protected") || strings.Contains(message, "object lock"))
}

// isFull reports whether the server has no room for an object. MinIO has a code for that, but does not use the code for
// large objects: see findings/minio-full-disk-is-internal-error.sh.
func isFull(r minio.ErrorResponse) bool {
	return r.StatusCode == http.StatusInsufficientStorage || strings.Contains(r.Code, "QuotaExceeded") ||
		r.Code == "InternalError" && strings.Contains(r.Message, "no space left on device")
}

// unimplemented reports whether the server lacks a feature that a request needs.
func unimplemented(err error) bool {
	r := responseOf(err)
	return r.Code == "NotImplemented" || r.StatusCode == http.StatusNotImplemented
}

// refused reports whether the server or its access policy does not allow a kind of request, so that
// a simpler request may work.
func refused(err error) bool {
	r := responseOf(err)
	return r.Code == "AccessDenied" || unimplemented(err) || r.StatusCode == http.StatusMethodNotAllowed
}

// classifyFile gives a kind to the error of a system call.
func classifyFile(err error) error {
	var errno unix.Errno
	if !errors.As(err, &errno) {
		return err
	}
	switch errno {
	case unix.EEXIST:
		return errExists
	case unix.EACCES, unix.EPERM, unix.EROFS:
		return hint.Add(errs.New(errs.AccessDenied, "%v", errno),
			"check the owner and mode of the directory, and that it is not mounted read-only")
	case unix.ENOSPC, unix.EDQUOT:
		return hint.Add(errs.New(errs.NoSpace, "%v", errno), noSpaceHint)
	case unix.ESTALE, unix.ENOTCONN, unix.ETIMEDOUT, unix.EHOSTDOWN, unix.EHOSTUNREACH, unix.ECONNABORTED,
		unix.ECONNRESET, unix.ECONNREFUSED, unix.ENETDOWN, unix.ENETUNREACH, unix.EAGAIN:
		return hint.Add(errs.New(errs.Unavailable, "%v", errno), "check the mount and its server")
	}
	return err
}

// classifyRead makes an error of Read mean Unreadable, if nothing else is known about the error.
func classifyRead(err error) error {
	if errs.KindOf(err) != errs.IO || Judge(err) != Other {
		return err
	}
	unreadable := errs.Wrap(errs.IO, ErrUnreadable, "%v", err)
	if errors.Is(err, unix.EIO) {
		return hint.Add(unreadable, "check the disk; if only this object stays unreadable, "+
			"move it out of the target, and the command does without it")
	}
	return unreadable
}
