package hlc

import (
	"math"
	"strconv"
	"strings"
	"time"

	"dfs/internal/leaf/errs"
)

// units lists the duration units in the order in which they must appear.
var units = []struct {
	suffix string
	length time.Duration
}{
	{"w", 7 * 24 * time.Hour}, {"d", 24 * time.Hour}, {"h", time.Hour}, {"m", time.Minute},
	{"s", time.Second}, {"ms", time.Millisecond},
}

// ParseSpan parses a duration such as 90s, 3d or 1h30m: one or more non-negative integers with
// units w, d, h, m, s or ms, largest unit first. A day is always 24 hours.
//
// Errors have kind errs.Invalid. Their text, such as "needs a number and a unit", is meant to
// follow the offending input in the caller's message.
func ParseSpan(text string) (time.Duration, error) {
	span := time.Duration(0)
	next := 0
	for text != "" || next == 0 {
		rest := strings.TrimLeft(text, "0123456789")
		number := text[:len(text)-len(rest)]
		text = strings.TrimLeft(rest, "abcdefghijklmnopqrstuvwxyz")
		unit := rest[:len(rest)-len(text)]
		if number == "" || unit == "" {
			return 0, errs.New(errs.Invalid, "needs a number and a unit")
		}
		for next < len(units) && units[next].suffix != unit {
			next++
		}
		if next == len(units) {
			return 0, errs.New(errs.Invalid, "has a unit that is unknown or in the wrong order")
		}
		length := units[next].length
		next++
		n, err := strconv.ParseInt(number, 10, 64)
		if err != nil || n > int64((math.MaxInt64-span)/length) {
			return 0, errs.New(errs.Invalid, "is too long")
		}
		span += time.Duration(n) * length
	}
	return span, nil
}

// FormatSpan formats span in the syntax of ParseSpan, truncated to milliseconds.
func FormatSpan(span time.Duration) string {
	var b strings.Builder
	for _, u := range units[1:] { // no weeks: 10d, not 1w3d
		if n := span / u.length; n > 0 {
			b.WriteString(strconv.FormatInt(int64(n), 10) + u.suffix)
			span -= n * u.length
		}
	}
	if b.Len() == 0 {
		return "0s"
	}
	return b.String()
}
