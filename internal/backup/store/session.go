package store

import (
	"context"
	"crypto/tls"
	"crypto/x509"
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
	// maxSessions is how often a call starts over with other settings.
	maxSessions = 3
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
func (b *bucket) session(ctx context.Context, reload bool) (*session, error) {
	b.mu.Lock()
	s := b.current
	fresh := time.Now().Before(b.reloadAt)
	b.mu.Unlock()
	if fresh && !reload {
		return s, nil
	}
	var loaded settings
	err := b.policy.repeat(ctx, "get the credentials", func(func()) error {
		return watch(ctx, b.silence, func(c *call) (err error) {
			loaded, err = detach(c, b.threads, func() (settings, error) { return loadSettings(c) })
			return err
		})
	})
	if err != nil {
		if s != nil && !reload && time.Now().Before(s.keys.Expiration) {
			return s, nil // the source of temporary keys is down, but the last keys have not expired
		}
		return nil, err
	}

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
	next, err := newTransport(s.roots)
	if err != nil {
		return nil, err
	}
	created := &session{settings: s}
	created.Client, err = minio.New(b.server.Host, &minio.Options{
		Creds:      credentials.NewStaticV4(s.keys.AccessKeyID, s.keys.SecretAccessKey, s.keys.SessionToken),
		Secure:     b.server.Scheme == "https",
		Region:     s.region,
		Transport:  &transport{next, created},
		MaxRetries: 1, // see transport.go
	})
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "use the endpoint %s", b.server)
	}
	return created, nil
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

// do runs fn as one call, with a context for the S3 library. If the server refuses the settings, do
// reads them again, and repeats fn if they have changed. So a rotation of the keys fails no call.
func (b *bucket) do(ctx context.Context, what string, fn func(context.Context, *session) error) error {
	s, err := b.session(ctx, false)
	if err != nil {
		return named(what, err)
	}
	for sessions := 1; ; sessions++ {
		raw := fn(withOperation(ctx, operation{bucket: b, what: what}), s)
		if raw == nil {
			return nil
		}
		if ctx.Err() != nil {
			return named(what, tasks.Interrupted(ctx))
		}
		err := named(what, b.classifyS3(s, raw))
		switch {
		case sessions == maxSessions:
			return err
		case wrongRegion(raw) && s.region == "":
			// The client has taken the right region from the response, so just try again.
		case Judge(err) == Denied || errs.KindOf(err) == errs.Invalid:
			next, _ := b.session(ctx, true)
			if next == nil || next == s {
				return err
			}
			s = next
		default:
			return err
		}
	}
}

// describe returns the text of an error of the S3 client. Some servers repeat the credentials in their
// messages, and errors end up in logs and in the status. So describe removes the credentials.
func (s *session) describe(err error) string {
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
	return text
}

func (b *bucket) missing() error {
	return hint.Add(ErrNoStore, "create the bucket %s at %s, or correct the target", b.name, b.server)
}
