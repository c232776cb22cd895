package history

import (
	"math/bits"
	"testing"
)

// For every position of the culprit and every set of points that cannot be tested, search returns the
// narrowest range, and tests no point twice.
func TestSearch(t *testing.T) {
	for n := 2; n <= 11; n++ {
		for culprit := 1; culprit < n; culprit++ {
			for skips := 0; skips < 1<<(n-1); skips += 2 {
				skipped, tested := func(i int) bool { return skips>>i&1 != 0 }, map[int]bool{0: true, n - 1: true}
				good, bad, _ := search(n, func(i, _ int) (Verdict, error) {
					if tested[i] {
						t.Fatalf("point %d of %d is tested twice", i, n)
					}
					switch tested[i] = true; {
					case skipped(i):
						return Skip, nil
					case i < culprit:
						return Good, nil
					}
					return Bad, nil
				})
				wantGood, wantBad := culprit-1, culprit
				for skipped(wantGood) {
					wantGood--
				}
				for skipped(wantBad) {
					wantBad++
				}
				if good != wantGood || bad != wantBad || skips == 0 && len(tested)-2 > bits.Len(uint(n-2)) {
					t.Fatalf("%d points, culprit %d, skips %b: got (%d, %d] after %d tests, want (%d, %d]",
						n, culprit, skips, good, bad, len(tested)-2, wantGood, wantBad)
				}
			}
		}
	}
}
