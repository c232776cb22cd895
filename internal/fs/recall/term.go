package recall

import (
	"time"

	"dfs/namespace"
)

// A Term is the time during which no waiter can have revoked what a mount holds. The zero value is a
// term that is over.
type Term struct{ end time.Duration }

// TermFrom returns the term that a linearizable read or an operation has earned. The term counts from
// the start of the request, because a recall may have been made while the response was on its way.
func TermFrom(began time.Duration) Term { return Term{began + namespace.LeaseTerm} }

// Left returns the rest of the term, or 0.
func (t Term) Left(now time.Duration) time.Duration { return max(t.end-now, 0) }

// Age returns the time since the start of the term.
func (t Term) Age(now time.Duration) time.Duration { return now - (t.end - namespace.LeaseTerm) }

// Earlier returns the term that ends first.
func (t Term) Earlier(other Term) Term { return Term{min(t.end, other.end)} }
