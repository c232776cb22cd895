package ration

import (
	"maps"
	"math"
	"sync"
	"time"
)

// negligible is the amount below which a party is never held back.
const negligible = 4 << 10

// A Pool keeps the charges of parties of type K. It is safe for concurrent use. Times are readings of one
// monotonic clock.
//
// A party that uses all that it may gets half of the limit at once, and as much again in each Lifetime.
type Pool[K comparable] struct {
	// Lifetime is how long a charge takes to fade to 1/e of its amount. It must be positive.
	Lifetime time.Duration

	mu       sync.Mutex
	total    account
	accounts map[K]account
	pruned   int // len(accounts) when the empty ones were last removed
}

// An account is a number of bytes as of some time.
type account struct {
	bytes float64
	at    time.Duration
}

func (p *Pool[K]) balance(a account, now time.Duration) float64 {
	return a.bytes * math.Exp(-float64(max(now-a.at, 0))/float64(p.Lifetime))
}

// Charge adds bytes to the account of a party. A negative number takes back at most what the party holds.
func (p *Pool[K]) Charge(party K, bytes int64, now time.Duration) {
	if bytes == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.accounts == nil {
		p.accounts = map[K]account{}
	}
	held := p.balance(p.accounts[party], now)
	added := max(float64(bytes), -held)
	p.accounts[party] = account{held + added, now}
	p.total = account{p.balance(p.total, now) + added, now}
	if len(p.accounts) > 2*p.pruned+64 {
		maps.DeleteFunc(p.accounts, func(_ K, a account) bool { return p.balance(a, now) < 1 })
		p.pruned = len(p.accounts)
	}
}

// Admits reports whether a party may use more of a pool of limit bytes.
func (p *Pool[K]) Admits(party K, limit int64, now time.Duration) bool {
	return p.holdsLess(party, 1, limit, now)
}

// IsLow reports whether a party is near the point at which Admits fails, or beyond it. A party that is alone gets
// there with two thirds of its share.
func (p *Pool[K]) IsLow(party K, limit int64, now time.Duration) bool {
	return !p.holdsLess(party, 0.5, limit, now)
}

// holdsLess reports whether a party holds less than a fraction of what is free.
func (p *Pool[K]) holdsLess(party K, fraction float64, limit int64, now time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	a, known := p.accounts[party]
	return !known || p.balance(a, now) < fraction*max(float64(limit)-p.balance(p.total, now), negligible)
}

// Clear forgets all charges.
func (p *Pool[K]) Clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.total = account{}
	p.accounts = nil
	p.pruned = 0
}
