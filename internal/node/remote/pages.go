package remote

import (
	"crypto/rand"
	"slices"
	"sync"
	"time"
)

const (
	// pageBytes is how much of a long response one call returns. JSON adds a third.
	pageBytes = 1 << 20
	// A node keeps a long response until its last page is read, for at most pageLifetime after the
	// previous page, and keeps at most maxPaged for each method.
	pageLifetime = time.Minute
	maxPaged     = 16
)

// A page is a part of a long response, or a request for one.
type page struct {
	Token  string // identifies the response
	Offset int
	Data   []byte `json:",omitempty"`
	More   bool   `json:",omitempty"`
}

// A pager holds long responses while their callers fetch them. The zero value is ready for
// concurrent use.
type pager struct {
	mu  sync.Mutex
	all []*paged // oldest first
}

type paged struct {
	token  string
	data   []byte
	expiry *time.Timer
}

// add stores a response and returns its token.
func (p *pager) add(data []byte) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.all) == maxPaged {
		p.removeLocked(p.all[0])
	}
	r := &paged{token: rand.Text(), data: data}
	r.expiry = time.AfterFunc(pageLifetime, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.removeLocked(r)
	})
	p.all = append(p.all, r)
	return r.token
}

func (p *pager) removeLocked(r *paged) {
	r.expiry.Stop()
	p.all = slices.DeleteFunc(p.all, func(other *paged) bool { return other == r })
}

// get returns the page that q asks for, or nil if the response is not here.
func (p *pager) get(q page) *page {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.IndexFunc(p.all, func(r *paged) bool { return r.token == q.Token })
	if i < 0 || q.Offset < 0 || q.Offset >= len(p.all[i].data) {
		return nil
	}
	r := p.all[i]
	rest := r.data[q.Offset:]
	if q.Data, q.More = rest[:min(len(rest), pageBytes)], len(rest) > pageBytes; q.More {
		r.expiry.Reset(pageLifetime)
	} else {
		p.removeLocked(r)
	}
	return &q
}
