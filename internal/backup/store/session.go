package store

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
)

const (
	// attempts is small, because the backup has its own slower retries and should report an outage soon.
	attempts = 3
	// reloadAfter is how long settings are used before they are read again, unless the server refuses them.
	reloadAfter = time.Minute

	caHint = "set AWS_CA_BUNDLE to a file with the certificate of the server's authority, in PEM"
)

// A session is a client with fixed settings.
type session struct {
	minio.Core
	settings
}

// session returns a session with recent settings. If reload is set, session first reads the
// settings again.
func (b *bucket) session(c *call, reload bool) (*session, error) {
	b.mu.Lock()
	s := b.current
	fresh := time.Now().Before(b.reloadAt)
	b.mu.Unlock()
	if fresh && !reload {
		return s, nil
	}
	loaded, err := detach(c, b.threads, func() (settings, error) { return loadSettings(c) })
	if err != nil {
		if s != nil && !reload && time.Now().Before(s.keys.Expiration) {
			return s, nil // the source of temporary keys is down, but the last keys have not expired
		}
		return nil, err
	}
	c.progress()

	b.mu.Lock()
	defer b.mu.Unlock()
	if b.current == nil || b.current.settings != loaded {
		if s, err = b.newSession(loaded); err != nil {
			return nil, err
		}
		b.current = s
	}
	lifetime := reloadAfter
	if expiry := loaded.keys.Expiration; !expiry.IsZero() {
		lifetime = time.Until(expiry) / 2
	}
	b.reloadAt = time.Now().Add(lifetime)
	return b.current, nil
}

func (b *bucket) newSession(s settings) (*session, error) {
	transport, err := newTransport(s.roots)
	if err != nil {
		return nil, err
	}
	client, err := minio.New(b.server.Host, &minio.Options{
		Creds:     credentials.NewStaticV4(s.keys.AccessKeyID, s.keys.SecretAccessKey, s.keys.SessionToken),
		Secure:    b.server.Scheme == "https",
		Region:    s.region,
		Transport: watchedTransport{transport},
		// The library would rewind a body that net/http may still be reading, so bucket.do retries instead.
		MaxRetries: 1,
	})
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "use the endpoint %s", b.server)
	}
	return &session{minio.Core{Client: client}, s}, nil
}

func newTransport(roots string) (*http.Transport, error) {
	config := &tls.Config{}
	if roots != "" {
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM([]byte(roots)) {
			return nil, hint.Add(errs.New(errs.Invalid, "the CA bundle has no certificate"), caHint)
		}
	}
	return &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         (&net.Dialer{Timeout: 5 * time.Second}).DialContext,
		TLSClientConfig:     config,
		TLSHandshakeTimeout: 10 * time.Second,
		MaxIdleConnsPerHost: 32,
		IdleConnTimeout:     90 * time.Second,
		DisableCompression:  true,
	}, nil
}

// A watchedTransport counts responses and their bytes as progress of the call that made the request.
type watchedTransport struct{ http.RoundTripper }

func (t watchedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := t.RoundTripper.RoundTrip(r)
	if c, ok := r.Context().Value(callKey{}).(*call); ok && err == nil {
		c.progress()
		response.Body = watchedReader{response.Body, c}
	}
	return response, err
}

// do runs fn as one call, and repeats fn after a temporary error. If the server refuses the
// settings, do reads them again, and repeats fn if they have changed. So a rotation of the keys
// fails no call.
func (b *bucket) do(ctx context.Context, what string, fn func(*call, *session) error) error {
	return run(ctx, b.patience, what, func(c *call) error {
		s, err := b.session(c, false)
		if err != nil {
			return err
		}
		for attempt := 1; ; attempt++ {
			raw := fn(c, s)
			if raw == nil {
				return nil
			}
			err := b.classify(s, raw)
			if attempt == attempts || c.Err() != nil {
				return err
			}
			switch kind := errs.KindOf(err); {
			case kind == errs.Unavailable:
				tasks.Sleep(c, time.Duration(attempt)*b.backoff)
			case wrongRegion(raw) && s.region == "":
				// The client has taken the right region from the response, so just try again.
			case kind == errs.AccessDenied || kind == errs.Invalid:
				next, _ := b.session(c, true)
				if next == nil || next == s {
					return err
				}
				s = next
			default:
				return err
			}
		}
	})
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

// refused reports whether the server or its access policy does not allow a kind of request, so that
// a simpler request may work.
func refused(err error) bool {
	r := responseOf(err)
	return r.Code == "AccessDenied" || r.Code == "NotImplemented" ||
		r.StatusCode == http.StatusNotImplemented || r.StatusCode == http.StatusMethodNotAllowed
}

// classify gives a kind and a hint to an error of the S3 client. Some servers repeat the
// credentials in their messages, and errors end up in logs and in the status. So classify keeps
// only the text of the cause, and removes the credentials.
func (b *bucket) classify(s *session, err error) error {
	if errs.KindOf(err) != errs.IO {
		return err
	}
	r := responseOf(err)
	text := err.Error()
	if strings.Contains(r.Code, " ") {
		// The code is an HTTP status, so the response is not from S3. Drop its body, in which a
		// proxy may have copied the request with its credentials.
		text = r.Code
	} else if r.Code != "" {
		text = r.Code + ": " + strings.TrimSuffix(text, ".")
	}
	secrets := []string{s.keys.SessionToken, s.keys.SecretAccessKey, s.keys.AccessKeyID}
	// Replace the longest secret first. If one secret contains another, the other order would leave
	// the rest of the longer secret visible.
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	for _, secret := range secrets {
		if secret != "" {
			text = strings.NewReplacer(secret, "***", url.QueryEscape(secret), "***").Replace(text)
		}
	}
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
		return fail(errs.IO, "restore the object from the archive storage class")
	case isFull(r):
		return fail(errs.NoSpace, noSpaceHint)
	case r.StatusCode == http.StatusForbidden || r.StatusCode == http.StatusUnauthorized ||
		r.Code == "ExpiredToken" || r.Code == "InvalidToken" || r.Code == "InvalidTokenId":
		return fail(errs.AccessDenied, "check the AWS credentials, and what they may do in the bucket %s", b.name)
	case r.StatusCode == http.StatusNotImplemented:
		return fail(errs.NotSupported, "use a server that has conditional writes (If-None-Match)")
	case r.StatusCode == 0 || r.StatusCode >= 500 || r.StatusCode == http.StatusTooManyRequests ||
		r.StatusCode == http.StatusRequestTimeout || r.Code == "RequestTimeout" || r.Code == "BadDigest" ||
		r.Code == "ConditionalRequestConflict" || r.Code == "OperationAborted" || r.Code == "IncompleteBody":
		return fail(errs.Unavailable, "check the server %s, and the network to it", b.server)
	}
	return errs.New(errs.IO, "%s", text)
}

func (b *bucket) missing() error {
	return hint.Add(ErrNoStore, "create the bucket %s at %s, or correct the target", b.name, b.server)
}
