package hlc

import (
	"cmp"
	"slices"
)

// A Gap is an open interval of time whose changes may be missing from history.
type Gap struct{ After, Before Timestamp }

// Contains reports whether t is in the gap.
func (g Gap) Contains(t Timestamp) bool { return g.After < t && t < g.Before }

// Overlaps reports whether any timestamp in (after, until] is in the gap.
func (g Gap) Overlaps(after, until Timestamp) bool {
	return max(g.After, after) < min(g.Before-1, until)
}

// MergeGaps sorts gaps in place, and joins those that overlap. No bound of the result is in a gap.
func MergeGaps(gaps []Gap) []Gap {
	slices.SortFunc(gaps, func(a, b Gap) int { return cmp.Compare(a.After, b.After) })
	merged := gaps[:0]
	for _, g := range gaps {
		if last := len(merged) - 1; last >= 0 && g.After < merged[last].Before {
			merged[last].Before = max(merged[last].Before, g.Before)
		} else {
			merged = append(merged, g)
		}
	}
	return merged
}
