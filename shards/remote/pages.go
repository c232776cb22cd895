package remote

import (
	"crypto/rand"
	"slices"
	"sync"
	"time"
)

const (
	// pageBytes is how much of a long reply one call returns.
	pageBytes = 1 << 20
	// A node keeps a long reply until its last page is read, for at most pageLifetime after the
	// previous page, and keeps at most maxPaged for each method.
	pageLifetime = time.Minute
	maxPaged     = 16
)

// A page is a part of an encoded reply.
type page struct {
	Data  []byte // nil if the reply that a cursor names is not here
	Token string `cbor:",omitempty"` // identifies the reply, unless this is its last page
}

// A cursor asks for the page of a reply that begins at Offset.
type cursor struct {
	Token  string
	Offset int
}

// A pager holds long replies while their callers fetch them. The zero value is ready for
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

// first returns the first page of a reply, and keeps the reply if there are more.
func (p *pager) first(data []byte) page {
	if len(data) <= pageBytes {
		return page{Data: data}
	}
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
	return page{data[:pageBytes], r.token}
}

func (p *pager) removeLocked(r *paged) {
	r.expiry.Stop()
	p.all = slices.DeleteFunc(p.all, func(other *paged) bool { return other == r })
}

// next returns the page that q asks for.
func (p *pager) next(q cursor) page {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.IndexFunc(p.all, func(r *paged) bool { return r.token == q.Token })
	if i < 0 || q.Offset < 0 || q.Offset >= len(p.all[i].data) {
		return page{}
	}
	r := p.all[i]
	rest := r.data[q.Offset:]
	if len(rest) > pageBytes {
		r.expiry.Reset(pageLifetime)
		return page{rest[:pageBytes], r.token}
	}
	p.removeLocked(r)
	return page{Data: rest}
}
