package store

import (
	"bytes"
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"dfs/internal/leaf/errs"
)

// The repetition of requests is below the S3 library, whose own repetition is turned off. The library
// ignores Retry-After, and does not repeat a request whose reply is cut. And a loop above the library
// could only start a listing over, because the library hides the position of a page.

// firstPatience bounds Policy.Patience until the server has answered once. A mistyped endpoint should
// not take minutes to fail.
const firstPatience = 2 * time.Second

// An operation tells the transport about the call of a bucket that has caused a request.
type operation struct {
	bucket *bucket
	what   string

	upload []byte // the body of a PUT
	pace   Pace
	// probe says that the body of an object is not wanted.
	probe bool
	// checkLength, unless it is nil, fails if the body of an object is only a part of the object.
	// declared says that the response had this length in its header.
	checkLength func(ctx context.Context, length int64, declared bool) error
}

type operationKey struct{}

// withOperation returns a context for the S3 library.
func withOperation(ctx context.Context, op operation) context.Context {
	return context.WithValue(ctx, operationKey{}, op)
}

func operationOf(ctx context.Context) operation { return ctx.Value(operationKey{}).(operation) }

// A finalError carries an error of the transport through the S3 library, which would replace any error
// whose text contains "EOF". It also ends Policy.repeat.
type finalError struct{ cause error }

func (finalError) Error() string { return "the request has failed" }

// A transport repeats each request by the Policy of its bucket. It returns only complete responses,
// whose bodies are in memory.
type transport struct {
	next    http.RoundTripper
	session *session
}

// A wholeBody is the body of a response from a transport.
type wholeBody struct {
	*bytes.Reader
	data []byte
}

func (wholeBody) Close() error { return nil }

func (t *transport) RoundTrip(r *http.Request) (response *http.Response, _ error) {
	if r.Body != nil {
		defer r.Body.Close()
	}
	ctx := r.Context()
	op := operationOf(ctx)
	b := op.bucket
	began := time.Now()
	err := b.policy.repeat(ctx, op.what, func(progress func()) error {
		err := watch(ctx, b.silence, func(c *call) (err error) {
			response, err = t.attempt(c, op, r, progress)
			return err
		})
		if err != nil && !b.answered.Load() && time.Since(began) > firstPatience {
			return finalError{err}
		}
		return err
	})
	if _, final := err.(finalError); err != nil && !final {
		err = finalError{err}
	}
	if err != nil {
		return nil, err
	}
	return response, nil
}

// attempt sends a request once. It fails if the response is incomplete or means Again. The S3 library
// gets all other responses, because the callers need the details of a refusal.
func (t *transport) attempt(c *call, op operation, r *http.Request, progress func()) (*http.Response, error) {
	fail := func(err error) (*http.Response, error) { return nil, op.bucket.classifyS3(t.session, err) }
	r = r.Clone(c)
	if r.Method == http.MethodPut && len(op.upload) > 0 {
		// net/http may still be reading the body of an earlier attempt, so each attempt has its own.
		r.Body = io.NopCloser(&pacedReader{call: c, pace: op.pace, rest: op.upload})
		r.GetBody = nil
	}
	response, err := t.next.RoundTrip(r)
	if err != nil {
		return fail(err)
	}
	defer response.Body.Close()
	c.progress()
	succeeded := response.StatusCode/100 == 2
	isDocument := r.URL.Query().Has("prefix") || r.URL.Query().Has("location")
	isObject := succeeded && r.Method == http.MethodGet && !isDocument

	var source io.Reader = watchedReader{response.Body, c.progress}
	if succeeded {
		op.bucket.answered.Store(true)
		source = watchedReader{source, progress}
	}
	var body []byte
	switch {
	case r.Method == http.MethodHead:
	case isObject && op.probe: // a server may ignore the range
		_, _ = io.CopyN(io.Discard, source, 2)
	default:
		body, err = readBody(source, response.ContentLength)
	}
	switch {
	case err != nil:
	case !succeeded:
		err = t.checkRefusal(op.bucket, r, response, body)
	case isDocument && !isWholeDocument(body):
		err = errors.New("the reply is incomplete, or is not from S3")
	case isObject && op.checkLength != nil:
		err = op.checkLength(c, int64(len(body)), response.ContentLength >= 0)
	}
	if err != nil {
		return fail(err)
	}
	whole := *response
	whole.Body = wholeBody{bytes.NewReader(body), body}
	return &whole, nil
}

// checkRefusal fails if a response with an error status means Again.
func (t *transport) checkRefusal(b *bucket, r *http.Request, response *http.Response, body []byte) error {
	var refusal minio.ErrorResponse
	_ = xml.Unmarshal(body, &refusal) // a proxy may answer in any format
	refusal.StatusCode = response.StatusCode
	// The S3 library would take the 404 of a load balancer for a missing object or bucket.
	if response.StatusCode == http.StatusNotFound && r.Method != http.MethodHead && refusal.Code == "" {
		return errors.New(response.Status + ", which is not an answer of S3")
	}
	b.answered.Store(true)
	refusal.Code = cmp.Or(refusal.Code, response.Status)
	err := b.classifyS3(t.session, refusal)
	if Judge(err) != Again {
		return nil
	}
	return timedError{error: err, retryAfter: retryAfter(response.Header)}
}

// retryAfter returns the pause that a response demands, or 0. A date counts by the server's clock.
func retryAfter(header http.Header) time.Duration {
	value := header.Get("Retry-After")
	if seconds, err := strconv.ParseUint(value, 10, 32); err == nil {
		return time.Duration(seconds) * time.Second
	}
	until, err := http.ParseTime(value)
	if err != nil {
		return 0
	}
	now, err := http.ParseTime(header.Get("Date"))
	if err != nil {
		now = time.Now()
	}
	return max(until.Sub(now), 0)
}

// isWholeDocument reports whether body is a listing or a bucket's location, with its end. The S3
// library would take any other XML, such as an error, for an empty listing.
func isWholeDocument(body []byte) bool {
	d := xml.NewDecoder(bytes.NewReader(body))
	for {
		token, err := d.RawToken()
		if err != nil {
			return false
		}
		if root, ok := token.(xml.StartElement); ok {
			name := root.Name.Local
			start, rest := body[:d.InputOffset()], bytes.TrimSpace(body[d.InputOffset():])
			ends := bytes.HasSuffix(start, []byte("/>")) || bytes.HasSuffix(rest, []byte(name+">"))
			return ends && (strings.HasPrefix(name, "List") || strings.Contains(name, "Location"))
		}
	}
}

// readBody reads a response of size bytes. A negative size means that the length is unknown. The
// limit is MaxSize in both cases.
func readBody(body io.Reader, size int64) ([]byte, error) {
	if size > MaxSize {
		return nil, errTooLarge
	}
	if size >= 0 {
		data := make([]byte, size)
		_, err := io.ReadFull(body, data)
		return data, err
	}
	data, err := io.ReadAll(io.LimitReader(body, MaxSize+1))
	if len(data) > MaxSize {
		return nil, errTooLarge
	}
	return data, err
}

// errCut is the error of an attempt that has got only a part of an object.
func errCut(length, size int64) error {
	return errs.New(errs.Unavailable, "the reply has %d of the object's %d bytes", length, size)
}
