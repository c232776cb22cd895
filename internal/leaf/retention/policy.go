package retention

import (
	"math"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// Forever is the value of Policy.All that disables expiry.
const Forever time.Duration = math.MaxInt64

// Limits of a policy.
const (
	MaxTiers  = 8
	MaxPoints = 4096 // retention points across all tiers
)

// Policy specifies how much history to retain.
type Policy struct {
	All  time.Duration `cbor:"1,keyasint,omitempty"` // every timestamp up to this age is retained
	Thin []Tier        `cbor:"2,keyasint,omitempty"` // periodic retention points for older history
}

// A Tier retains one timestamp per period Every, up to the age For. Periods are aligned to the Unix
// epoch, so days begin at midnight UTC.
type Tier struct {
	Every time.Duration `cbor:"1,keyasint,omitempty"`
	For   time.Duration `cbor:"2,keyasint,omitempty"`
}

const day = 24 * time.Hour

// Calendar returns a policy that retains every timestamp, one per hour and one per day, each up to
// the given age.
func Calendar(all, hourly, daily time.Duration) Policy {
	return Policy{All: all, Thin: []Tier{{Every: time.Hour, For: hourly}, {Every: day, For: daily}}}
}

// Default returns the policy that applies until one is set.
func Default() Policy { return Calendar(day, 7*day, 30*day) }

// Durations returns the policy's ages in the form that Calendar takes.
func (p Policy) Durations() (all, hourly, daily time.Duration) {
	for _, t := range p.Thin {
		switch t.Every {
		case time.Hour:
			hourly = t.For
		case day:
			daily = t.For
		}
	}
	return p.All, hourly, daily
}

// Validate returns an errs.Invalid error if the policy is malformed or exceeds the limits.
func (p Policy) Validate() error {
	if p.All <= 0 {
		return errs.New(errs.Invalid, "the retention period for full history must be positive, not %v", p.All)
	}
	if len(p.Thin) > MaxTiers {
		return errs.New(errs.Invalid, "%d retention tiers exceed the limit of %d", len(p.Thin), MaxTiers)
	}
	points := time.Duration(0)
	for _, t := range p.Thin {
		if t.Every <= 0 || t.For < 0 {
			return errs.New(errs.Invalid, "invalid retention tier: every %v for %v", t.Every, t.For)
		}
		points += t.For / t.Every
		if points > MaxPoints {
			return errs.New(errs.Invalid, "the policy would retain more than %d points in time", MaxPoints)
		}
	}
	return nil
}

// Next returns the subset of k that is still retained at now. Snapshots never expire (RE1 to RE4).
func (p Policy) Next(k Retained, snapshots []hlc.Timestamp, now hlc.Timestamp) Retained {
	next := Retained{From: max(k.From, ago(now, p.All))}
	for _, point := range k.Points {
		if p.retains(point, now) {
			next.Points = append(next.Points, point)
		}
	}
	for _, t := range p.Thin {
		first := roundUp(max(k.From, ago(now, t.For)), t.Every)
		for point := first; point < next.From; point += hlc.Timestamp(t.Every) {
			next.Points = append(next.Points, point)
		}
	}
	for _, point := range snapshots {
		if point < next.From && k.Has(point) {
			next.Points = append(next.Points, point)
		}
	}
	slices.Sort(next.Points)
	next.Points = slices.Compact(next.Points)
	return next
}

// ShouldAdvance reports whether moving from k to next justifies an operation and the garbage
// collection that follows on every node. It does if a point expires, or if From advances by 1% of
// All and at least a second.
func (p Policy) ShouldAdvance(k, next Retained) bool {
	step := max(p.All/100, time.Second)
	return next.From-k.From >= hlc.Timestamp(step) || slices.ContainsFunc(k.Points, func(point hlc.Timestamp) bool {
		return !next.Has(point)
	})
}

// retains reports whether the policy still retains a point at now.
func (p Policy) retains(point, now hlc.Timestamp) bool {
	return point >= ago(now, p.All) || slices.ContainsFunc(p.Thin, func(t Tier) bool {
		return point%hlc.Timestamp(t.Every) == 0 && point >= ago(now, t.For)
	})
}

// ago returns now minus span, but at least 0.
func ago(now hlc.Timestamp, span time.Duration) hlc.Timestamp {
	return max(0, now-hlc.Timestamp(span))
}

func roundUp(t hlc.Timestamp, period time.Duration) hlc.Timestamp {
	if over := t % hlc.Timestamp(period); over > 0 {
		t += hlc.Timestamp(period) - over
	}
	return t
}
