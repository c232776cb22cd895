package timefmt

import (
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
)

// Errors are predicates, to be printed after the text that was parsed.
var (
	// ErrAmbiguous is wrapped by the error for a well-formed time that denotes several instants.
	ErrAmbiguous = errs.New(errs.Invalid, "is ambiguous")

	errSyntax = errs.New(errs.Invalid, "is not a valid time")
	errDate   = errs.New(errs.Invalid, "has no valid date")
	errRange  = errs.New(errs.Invalid, "is outside the years %d to %d", minYear, maxYear)
)

// minYear and maxYear bound the supported years: from the Unix epoch in any zone to the limit of
// int64 nanoseconds.
const minYear, maxYear = 1969, 2261

// Building blocks of formats.
const (
	weekday  = `(?P<weekday>[a-z]{3,9}),?`
	year     = `(?P<year>\d{4})`
	month    = `(?P<month>[a-z]{3,9})`
	day      = `(?P<day>\d\d?)`
	monthDay = `(?:` + weekday + ` )?(?:` + month + ` ` + day + `|` + day + ` ` + month + `),?`
	isoDay   = `(?P<month>\d\d)-(?P<day>\d\d)`
	isoDate  = year + `-` + isoDay
	fraction = `(?:[.,](?P<fraction>\d+))?`
	hour     = `(?P<hour>[01]\d|2[0-3])`
	minute   = `:(?P<minute>[0-5]\d)`
	second   = `:(?P<second>[0-5]\d)` + fraction
	clock    = hour + minute + `(?:` + second + `)?(?: (?P<meridiem>[ap]m))?`
	offset   = `[+-](?:[01]\d|2[0-3])`
	zone     = `(?: ?(?P<zone>[a-z]{1,6}|` + offset + `(?:[0-5]\d|(?::[0-5]\d){1,2})?))?`

	// strictZone follows a date or an hour. It needs the colon, because the last number of
	// 2026-11-22-1042 or 2026-11-22T10-05 is not meant as an offset.
	strictZone = `(?P<zone>z|` + offset + `:[0-5]\d)?`
)

var formats = sync.OnceValue(func() (compiled []*regexp.Regexp) {
	for _, format := range []string{
		`@?(?P<unix>\d{1,10})` + fraction + `(?: [+-]\d{4})?`,  // date +%s.%N, find %T@, git raw
		isoDate + `[t ]` + clock + zone,                        // RFC 3339, stat, ls --full-time, git iso
		isoDate + `(?:[t ]` + hour + `)?` + strictZone,         // date -I, date -Ihours, git short
		isoDate + `\+` + hour + minute + second + zone,         // find %T+
		isoDay + ` ` + clock,                                   // ls --time-style=iso
		monthDay + ` ` + clock + zone + `(?: ` + year + `)?`,   // date, find %t, ls -l
		monthDay + ` ` + clock + ` ` + year + zone,             // git log
		monthDay + ` ` + year + `(?:,? ` + clock + zone + `)?`, // RFC 5322, ls -l of an old file
		weekday + ` ` + clock + zone,                           // git human
	} {
		compiled = append(compiled, regexp.MustCompile(`(?i)^`+format+`$`))
	}
	return compiled
})

// Parse returns the instant that text denotes, in the years 1969 to 2261.
//
// The location of now is the local zone, which applies if text has none. The date of now completes
// a text without a year. A date without a time of day is the first instant of that day. Digits
// beyond nanoseconds are dropped. Errors are of kind errs.Invalid.
func Parse(text string, now time.Time) (time.Time, error) {
	f := match(text)
	if f == nil {
		return time.Time{}, errSyntax
	}
	t, err := f.instant(now)
	if err == nil && (t.Year() < minYear || t.Year() > maxYear) {
		return time.Time{}, errRange
	}
	return t, err
}

// fields holds the text of each named group of a format.
type fields map[string]string

// match returns the fields of the first format that matches text, or nil.
func match(text string) fields {
	text = strings.Join(strings.Fields(text), " ") // the tools pad columns
	for _, format := range formats() {
		if groups := format.FindStringSubmatch(text); groups != nil {
			f := fields{}
			for i, name := range format.SubexpNames() {
				f[name] += groups[i] // alternatives share names; at most one is not empty
			}
			return f
		}
	}
	return nil
}

func (f fields) instant(now time.Time) (time.Time, error) {
	nanos := number((f["fraction"] + "000000000")[:9])
	if seconds, err := strconv.ParseInt(f["unix"], 10, 64); err == nil {
		return time.Unix(seconds, int64(nanos)).UTC(), nil
	}
	date, err := f.date(now)
	if err != nil {
		return time.Time{}, err
	}
	if f["hour"] == "" && f["zone"] == "" {
		return startOfDay(date, now.Location())
	}
	h := number(f["hour"])
	if f["meridiem"] != "" {
		if h < 1 || h > 12 {
			return time.Time{}, errSyntax
		}
		h %= 12
		if strings.EqualFold(f["meridiem"], "pm") {
			h += 12
		}
	}
	y, m, d := date.Date()
	wall := time.Date(y, m, d, h, number(f["minute"]), number(f["second"]), nanos, time.UTC)
	return resolve(wall, f["zone"], now.Location())
}

// date returns the calendar date, as midnight UTC. An incomplete date is the latest one that fits,
// up to tomorrow: a date printed in a zone east of the local one must not go back a whole year.
func (f fields) date(now time.Time) (time.Time, error) {
	date := time.Date(now.Year(), now.Month(), now.Day()+1, 0, 0, 0, 0, time.UTC)
	if f["day"] == "" {
		for range 7 {
			if isName(f["weekday"], date.Weekday().String()) {
				return date, nil
			}
			date = date.AddDate(0, 0, -1)
		}
		return time.Time{}, errSyntax
	}
	y := date.Year()
	m := parseMonth(f["month"])
	d := number(f["day"])
	switch {
	case f["year"] != "":
		y = number(f["year"])
	case f["weekday"] != "": // git omits only the current year
		y = now.Year()
	case m > date.Month() || m == date.Month() && d > date.Day():
		y--
	}
	date = time.Date(y, m, d, 0, 0, 0, 0, time.UTC)
	if date.Month() != m || date.Day() != d {
		return time.Time{}, errDate
	}
	if f["weekday"] != "" && !isName(f["weekday"], date.Weekday().String()) {
		return time.Time{}, errs.New(errs.Invalid, "has the wrong weekday: %s is a %v",
			date.Format(time.DateOnly), date.Weekday())
	}
	return date, nil
}

// parseMonth reads the name or number of a month. It returns 0 for an unknown name.
func parseMonth(text string) time.Month {
	for m := time.January; m <= time.December; m++ {
		if isName(text, m.String()) {
			return m
		}
	}
	return time.Month(number(text))
}

// isName reports whether text is name or its three-letter abbreviation.
func isName(text, name string) bool {
	return strings.EqualFold(text, name) || strings.EqualFold(text, name[:3])
}

// number returns the value of a field, or 0 if the field is absent or not numeric.
func number(digits string) int {
	n, _ := strconv.Atoi(digits)
	return n
}
