package timefmt

import (
	"math"
	"strconv"
	"strings"
	"time"
)

// agoUnits are the units of git's relative dates, with the lengths that git gives them.
var agoUnits = map[string]time.Duration{
	"second": time.Second,
	"minute": time.Minute,
	"hour":   time.Hour,
	"day":    24 * time.Hour,
	"week":   7 * 24 * time.Hour,
	"month":  30 * 24 * time.Hour,
	"year":   365 * 24 * time.Hour,
}

// ParseAgo reads a date as git --date=relative prints it, such as "3 hours ago" or "1 year, 2
// months ago", and returns the distance from now. It reports false for any other text, and for a
// distance that overflows a Duration.
func ParseAgo(text string) (ago time.Duration, ok bool) {
	terms, ok := strings.CutSuffix(text, " ago")
	if !ok {
		return 0, false
	}
	for term := range strings.SplitSeq(terms, ", ") {
		count, name, _ := strings.Cut(term, " ")
		n, err := strconv.ParseUint(count, 10, 63)
		unit := agoUnits[strings.TrimSuffix(name, "s")]
		if err != nil || unit == 0 || time.Duration(n) > (math.MaxInt64-ago)/unit {
			return 0, false
		}
		ago += time.Duration(n) * unit
	}
	return ago, true
}
