package retention

import (
	"math"
	"slices"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hlc"
)

// Forever is the All of a policy that lets nothing go.
const Forever time.Duration = math.MaxInt64

// Limits of a policy.
const (
	MaxTiers = 8
	MaxCuts  = 4096 // that its tiers keep in all
)

// Policy says how much of the past is worth keeping.
type Policy struct {
	All  time.Duration // every moment of so long back
	Thin []Tier        // and further back one from time to time
}

// Tier keeps one moment in each period, for so long. Periods are counted from the epoch of Unix: days begin at
// midnight UTC.
type Tier struct{ Every, For time.Duration }

const day = 24 * time.Hour

// Calendar is the policy that keeps every moment for some time, one an hour for longer, and one a day for longer still.
func Calendar(all, hourly, daily time.Duration) Policy {
	return Policy{All: all, Thin: []Tier{{Every: time.Hour, For: hourly}, {Every: day, For: daily}}}
}

// Default is the policy of a cluster that was given no other.
func Default() Policy { return Calendar(day, 7*day, 30*day) }

// Times are the arguments of Calendar.
func (p Policy) Times() (all, hourly, daily time.Duration) {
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

// Validate says what is wrong with a policy.
func (p Policy) Validate() error {
	if p.All <= 0 {
		return errs.New(errs.Invalid, "the time for which everything is kept must be more than 0, not %v", p.All)
	}
	if len(p.Thin) > MaxTiers {
		return errs.New(errs.Invalid, "%d tiers are more than %d", len(p.Thin), MaxTiers)
	}
	cuts := time.Duration(0)
	for _, t := range p.Thin {
		if t.Every <= 0 || t.For < 0 {
			return errs.New(errs.Invalid, "one moment every %v for %v makes no sense", t.Every, t.For)
		}
		if cuts += t.For / t.Every; cuts > MaxCuts {
			return errs.New(errs.Invalid, "that would keep more than %d single moments", MaxCuts)
		}
	}
	return nil
}

// Next returns what is kept from now on, where k was kept until now and snapshots are exempt (R1 to R4).
func (p Policy) Next(k Kept, snapshots []hlc.Timestamp, now hlc.Timestamp) Kept {
	next := Kept{From: max(k.From, back(now, p.All))}
	for _, cut := range k.Cuts {
		if p.wants(cut, now) {
			next.Cuts = append(next.Cuts, cut)
		}
	}
	for _, t := range p.Thin {
		for cut := roundUp(max(k.From, back(now, t.For)), t.Every); cut < next.From; cut += hlc.Timestamp(t.Every) {
			next.Cuts = append(next.Cuts, cut)
		}
	}
	for _, cut := range snapshots {
		if cut < next.From && k.Has(cut) {
			next.Cuts = append(next.Cuts, cut)
		}
	}
	slices.Sort(next.Cuts)
	next.Cuts = slices.Compact(next.Cuts)
	return next
}

// Worth says whether going on from k to next is worth an operation, and what every node does after it: a hundredth of the
// time for which everything is kept has passed, or a cut goes.
func (p Policy) Worth(k, next Kept) bool {
	step := max(p.All/100, time.Second)
	return next.From-k.From >= hlc.Timestamp(step) || slices.ContainsFunc(k.Cuts, func(cut hlc.Timestamp) bool { return !next.Has(cut) })
}

// wants says whether the policy goes on keeping this cut.
func (p Policy) wants(cut, now hlc.Timestamp) bool {
	return cut >= back(now, p.All) || slices.ContainsFunc(p.Thin, func(t Tier) bool {
		return cut%hlc.Timestamp(t.Every) == 0 && cut >= back(now, t.For)
	})
}

// back returns the moment so long before now, or the beginning of time.
func back(now hlc.Timestamp, span time.Duration) hlc.Timestamp {
	return max(0, now-hlc.Timestamp(span))
}

func roundUp(t hlc.Timestamp, period time.Duration) hlc.Timestamp {
	if over := t % hlc.Timestamp(period); over > 0 {
		t += hlc.Timestamp(period) - over
	}
	return t
}
