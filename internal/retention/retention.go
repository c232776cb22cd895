package retention

import (
	"slices"

	"dfs/internal/hlc"
)

// Kept says which moments are kept: every one since From, and the Cuts before it. The zero value keeps everything.
type Kept struct {
	From hlc.Timestamp
	Cuts []hlc.Timestamp // ascending, all before From
}

// Resolve returns the last kept moment at or before t, if there is one (R5).
func (k Kept) Resolve(t hlc.Timestamp) (cut hlc.Timestamp, ok bool) {
	if t >= k.From {
		return t, true
	}
	i, exact := slices.BinarySearch(k.Cuts, t)
	switch {
	case exact:
		return t, true
	case i == 0:
		return 0, false
	}
	return k.Cuts[i-1], true
}

// Has says whether the moment t itself is kept.
func (k Kept) Has(t hlc.Timestamp) bool {
	cut, ok := k.Resolve(t)
	return ok && cut == t
}

// First returns the first kept moment at or after t (R5).
func (k Kept) First(t hlc.Timestamp) hlc.Timestamp {
	if t >= k.From {
		return t
	}
	if i, _ := slices.BinarySearch(k.Cuts, t); i < len(k.Cuts) {
		return k.Cuts[i]
	}
	return k.From
}

// Any says whether a kept moment sees what was valid from since until just before until (R5).
func (k Kept) Any(since, until hlc.Timestamp) bool { return k.First(since) < until }
