package retention

import (
	"slices"

	"dfs/internal/leaf/hlc"
)

// Retained is a set of timestamps: all from From onwards, plus the earlier Points. The zero value
// retains everything.
type Retained struct {
	From   hlc.Timestamp
	Points []hlc.Timestamp // ascending, all before From
}

// Resolve returns the last retained timestamp at or before t, if there is one (RE5).
func (k Retained) Resolve(t hlc.Timestamp) (point hlc.Timestamp, ok bool) {
	if t >= k.From {
		return t, true
	}
	i, exact := slices.BinarySearch(k.Points, t)
	switch {
	case exact:
		return t, true
	case i == 0:
		return 0, false
	}
	return k.Points[i-1], true
}

// Has reports whether t is retained.
func (k Retained) Has(t hlc.Timestamp) bool {
	point, ok := k.Resolve(t)
	return ok && point == t
}

// First returns the first retained timestamp at or after t (RE5).
func (k Retained) First(t hlc.Timestamp) hlc.Timestamp {
	if t >= k.From {
		return t
	}
	if i, _ := slices.BinarySearch(k.Points, t); i < len(k.Points) {
		return k.Points[i]
	}
	return k.From
}

// Any reports whether [since, until) contains a retained timestamp (RE5).
func (k Retained) Any(since, until hlc.Timestamp) bool { return k.First(since) < until }

// With returns the set that also has some timestamps, which may be in any order.
func (k Retained) With(times ...hlc.Timestamp) Retained {
	if len(times) == 0 {
		return k
	}
	points := slices.DeleteFunc(slices.Concat(k.Points, times), func(t hlc.Timestamp) bool { return t >= k.From })
	slices.Sort(points)
	return Retained{k.From, slices.Compact(points)}
}
