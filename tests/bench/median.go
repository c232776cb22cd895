package bench

import "slices"

// medianBy returns the element with the median key, or the lower of the two middle elements. all
// must not be empty.
func medianBy[T any](all []T, key func(T) float64) T {
	sorted := slices.Clone(all)
	slices.SortFunc(sorted, func(a, b T) int {
		switch x, y := key(a), key(b); {
		case x < y:
			return -1
		case x > y:
			return 1
		}
		return 0
	})
	return sorted[(len(sorted)-1)/2]
}
