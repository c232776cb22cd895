package s3proxy

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7/pkg/signer"

	"dfs/internal/leaf/tasks"
	"dfs/tests/storetest"
)

// Faults say what goes wrong. The zero value is a perfect store. A rate is the probability, from 0
// to 1, that a request has the fault.
type Faults struct {
	// Only limits the rates to the requests for which it returns true. It may be nil.
	Only func(Request) bool

	Throttle float64 // rate of 503 SlowDown and of 429
	Fail     float64 // rate of 500 InternalError, and of a 502 that is not from S3
	Reset    float64 // rate of connections that are reset before the server gets the request
	Lose     float64 // rate of connections that are reset after the server has executed the request
	Cut      float64 // rate of objects and listings that end early, with or without Content-Length
	Stale    float64 // rate of listings that lack recent objects, or that repeat an earlier reply
	Stall    float64 // rate of requests that wait for up to StallFor

	RetryAfter float64       // the share of the throttled replies that have Retry-After: 1
	StallFor   time.Duration // see Stall
	Delay      time.Duration // for every request
	Recent     int           // how many of the last uploads a stale listing may lack; 0 for 8

	// Class returns the storage class of the object with a key. It may be nil.
	Class func(key string) Class
	// HideClass keeps the class out of listings and of replies to HEAD, so that only a GET tells.
	HideClass bool

	Conditions Conditions
}

// A Class says whether a lifecycle rule has archived an object.
type Class int

const (
	Standard Class = iota
	Archived       // of class GLACIER; a GET fails with 403 InvalidObjectState
	Thawed         // still of class GLACIER, but a GET works
)

// Conditions say what the store does with the header If-None-Match of an upload.
type Conditions int

const (
	Honored  Conditions = iota
	Rejected            // 501 NotImplemented
	Ignored             // the upload replaces the object
)

// A Request describes a request to the proxy.
type Request struct {
	Method  string
	Key     string // without the bucket; empty for a request about the bucket
	Listing bool
}

// Counts are the traffic of a Proxy. They include the requests that have met a fault.
type Counts struct {
	Requests   int
	Listings   int // pages
	Gets       int // of objects
	Puts       int
	Faults     int   // requests that have met a fault with a rate
	Downloaded int64 // bytes of objects that the proxy has sent
	Uploaded   int64 // bytes of objects that the proxy has received
}

// A Proxy serves S3 on the loopback interface. It is safe for concurrent use.
type Proxy struct {
	Endpoint string // its URL

	server    *httptest.Server
	upstream  string // host and port
	transport *http.Transport

	mu       sync.Mutex
	random   *rand.Rand
	faults   Faults
	counts   Counts
	uploads  []string          // keys, from the oldest to the newest
	listings map[string][]byte // an earlier reply, by URL
}

// Start returns a proxy without faults for the server at an endpoint such as http://127.0.0.1:9000.
// The server must have the credentials of package storetest. The caller must Close the proxy.
func Start(endpoint string, seed uint64) *Proxy {
	p := &Proxy{
		upstream:  strings.TrimPrefix(endpoint, "http://"),
		transport: &http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true},
		random:    rand.New(rand.NewPCG(seed, 0)),
		listings:  map[string][]byte{},
	}
	p.server = httptest.NewServer(http.HandlerFunc(p.serve))
	p.Endpoint = p.server.URL
	return p
}

// Close stops the proxy.
func (p *Proxy) Close() {
	p.server.CloseClientConnections()
	p.server.Close()
	p.transport.CloseIdleConnections()
}

// Set replaces the faults, for the requests that arrive from now on.
func (p *Proxy) Set(f Faults) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.faults = f
}

// TakeCounts returns the traffic since the last call.
func (p *Proxy) TakeCounts() Counts {
	p.mu.Lock()
	defer p.mu.Unlock()
	counts := p.counts
	p.counts = Counts{}
	return counts
}

func (p *Proxy) count(add func(*Counts)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	add(&p.counts)
}

// An exchange is one request, with the faults that were set when the request arrived.
type exchange struct {
	Request
	Faults
	random *rand.Rand
	exempt bool // from the rates
	faulty bool
}

// draw reports whether the request has the fault with this rate.
func (e *exchange) draw(rate float64) bool {
	hit := !e.exempt && e.random.Float64() < rate
	e.faulty = e.faulty || hit
	return hit
}

func (e *exchange) toss() bool { return e.random.IntN(2) == 0 }

func (e *exchange) class(key string) Class {
	if e.Class == nil || key == "" {
		return Standard
	}
	return e.Class(key)
}

func (e *exchange) isDownload() bool { return e.Method == http.MethodGet && e.Key != "" }

func (p *Proxy) begin(r *http.Request, uploaded int) *exchange {
	_, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	query := r.URL.Query()
	e := &exchange{Request: Request{Method: r.Method, Key: key}}
	e.Listing = r.Method == http.MethodGet && key == "" && (query.Has("versions") || query.Has("prefix"))

	p.mu.Lock()
	e.Faults = p.faults
	e.random = rand.New(rand.NewPCG(p.random.Uint64(), 0))
	p.counts.Requests++
	switch {
	case e.Listing:
		p.counts.Listings++
	case e.isDownload():
		p.counts.Gets++
	case r.Method == http.MethodPut:
		p.counts.Puts++
		p.counts.Uploaded += int64(uploaded)
	}
	p.mu.Unlock()

	e.exempt = e.Only != nil && !e.Only(e.Request)
	return e
}

func (p *Proxy) serve(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	e := p.begin(r, len(body))
	defer func() {
		if e.faulty {
			p.count(func(c *Counts) { c.Faults++ })
		}
	}()
	delay := e.Delay
	if e.draw(e.Stall) {
		delay += time.Duration(e.random.Float64() * float64(e.StallFor))
	}
	if delay > 0 && !tasks.Sleep(r.Context(), delay) || e.refuse(w, r) {
		return
	}
	response, body, err := p.forward(e, r, body)
	if err != nil || e.draw(e.Lose) {
		reset(w)
		return
	}
	ok := response.StatusCode == http.StatusOK || response.StatusCode == http.StatusPartialContent
	if ok && e.isDownload() && e.class(e.Key) == Archived {
		fail(w, http.StatusForbidden, "InvalidObjectState", "The operation is not valid for the object's storage class")
		return
	}
	maps.Copy(w.Header(), response.Header)
	if ok && e.Listing {
		body = e.showClasses(p.age(e, r.URL.String(), body))
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	} else if ok {
		e.showClass(w.Header())
	}
	cut := ok && len(body) > 0 && (e.Listing || e.isDownload()) && e.draw(e.Cut)
	if cut {
		body = body[:e.random.IntN(len(body))]
	}
	if ok && e.isDownload() {
		p.count(func(c *Counts) { c.Downloaded += int64(len(body)) })
	}
	if cut {
		sendCut(w, body, e.toss())
		return
	}
	w.WriteHeader(response.StatusCode)
	w.Write(body)
}

// refuse may answer a request in the place of the server, and reports whether it has.
func (e *exchange) refuse(w http.ResponseWriter, r *http.Request) bool {
	switch {
	case e.draw(e.Throttle):
		if e.random.Float64() < e.RetryAfter {
			w.Header().Set("Retry-After", "1")
		}
		if e.toss() {
			fail(w, http.StatusServiceUnavailable, "SlowDown", "Please reduce your request rate.")
		} else {
			fail(w, http.StatusTooManyRequests, "TooManyRequests", "Please reduce your request rate.")
		}
	case e.draw(e.Fail):
		if e.toss() {
			fail(w, http.StatusInternalServerError, "InternalError", "Please try again.")
		} else {
			http.Error(w, "<html>Bad Gateway</html>", http.StatusBadGateway)
		}
	case e.draw(e.Reset):
		reset(w)
	case e.Conditions == Rejected && r.Method == http.MethodPut && r.Header.Get("If-None-Match") != "":
		fail(w, http.StatusNotImplemented, "NotImplemented", "A header implies functionality that is not implemented")
	default:
		return false
	}
	return true
}

// forward sends a request to the server, and returns the response with its body.
func (p *Proxy) forward(e *exchange, r *http.Request, body []byte) (*http.Response, []byte, error) {
	// The request keeps its Host, which the signature covers.
	out := r.Clone(r.Context())
	out.RequestURI = ""
	out.URL.Scheme = "http"
	out.URL.Host = p.upstream
	out.Body = http.NoBody
	if len(body) > 0 {
		out.Body = io.NopCloser(bytes.NewReader(body))
	}
	if e.Conditions == Ignored && out.Header.Get("If-None-Match") != "" {
		out.Header.Del("If-None-Match")
		out = signer.SignV4(*out, storetest.KeyID, storetest.Secret, "", "us-east-1")
	}
	response, err := p.transport.RoundTrip(out)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close()
	if r.Method == http.MethodPut && response.StatusCode == http.StatusOK {
		p.mu.Lock()
		p.uploads = append(p.uploads, e.Key)
		p.mu.Unlock()
	}
	var reply bytes.Buffer
	if r.Method != http.MethodHead {
		reply.Grow(int(max(response.ContentLength, 0)) + bytes.MinRead)
	}
	_, err = reply.ReadFrom(response.Body)
	return response, reply.Bytes(), err
}

func fail(w http.ResponseWriter, status int, code, message string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, message)
}

// reset ends the connection with a TCP reset.
func reset(w http.ResponseWriter) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	conn.(*net.TCPConn).SetLinger(0)
	conn.Close()
}

// sendCut sends the first part of a body, and closes the connection. Without Content-Length, that
// is a valid response of HTTP/1.1, and only the contents show that something is missing.
func sendCut(w http.ResponseWriter, part []byte, withLength bool) {
	header := w.Header().Clone()
	if !withLength {
		header.Del("Content-Length")
	}
	conn, out, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer conn.Close()
	out.WriteString("HTTP/1.1 200 OK\r\nConnection: close\r\n")
	header.Write(out)
	out.WriteString("\r\n")
	out.Write(part)
	out.Flush()
}
