package timefmt

import (
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
)

// location returns the zone that a value of TZ selects.
func location(t testing.TB, tz string) *time.Location {
	t.Helper()
	if strings.Contains(tz, ",") {
		return fromRule(tz)
	}
	loc, err := time.LoadLocation(tz)
	if err != nil {
		t.Fatal(err)
	}
	return loc
}

var testNow = time.Date(2027, time.January, 5, 12, 0, 0, 0, time.UTC) // a Tuesday

var parseTests = []struct{ local, text, want string }{ // want is a UTC time or part of an error
	{"UTC", "@1795342927,5", "2026-11-22T10:22:07.5Z"},
	{"UTC", "1795342927.9999999999", "2026-11-22T10:22:07.999999999Z"},
	{"UTC", "2026-11-22+10:42", "2026-11-21T13:18:00Z"},
	{"UTC", "2026-11-22+10:42:00", "2026-11-22T10:42:00Z"},
	{"UTC", "1971-01-01 00:00:00-00:44:30", "1971-01-01T00:44:30Z"},
	{"UTC", "Sun Nov 22 12:05:00 AM EST 2026", "2026-11-22T05:05:00Z"},
	{"UTC", "Sunday 22 November 2026 12:05:00 PM", "2026-11-22T12:05:00Z"},
	{"UTC", "Sun 22 Nov 10:42:07 -00 2026", "2026-11-22T10:42:07Z"},

	// Incomplete dates.
	{"UTC", "Dec 31 23:59", "2026-12-31T23:59:00Z"},
	{"UTC", "Jan  6 01:00", "2027-01-06T01:00:00Z"},
	{"UTC", "01-02 03:04", "2027-01-02T03:04:00Z"},
	{"UTC", "Fri 15:25 +0100", "2027-01-01T14:25:00Z"},
	{"UTC", "Fri Jan 1 15:25", "2027-01-01T15:25:00Z"},
	{"UTC", "Feb 29 10:00", "no valid date"},

	// Transitions and abbreviations.
	{"Europe/Berlin", "2026-03-29 02:30", "skipped"},
	{"Europe/Berlin", "2026-10-25 02:30", "write 2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00"},
	{"Europe/Berlin", "2026-10-25 03:00", "2026-10-25T02:00:00Z"},
	{"Europe/Berlin", "2026-07-01 12:00 CET", "2026-07-01T11:00:00Z"},
	{"Europe/Berlin", "2040-12-31 12:00", "2040-12-31T11:00:00Z"},
	{"Australia/Lord_Howe", "2025-04-06 01:45", "ambiguous"},
	{"America/Havana", "2025-03-09", "2025-03-09T05:00:00Z"},
	{"America/Havana", "2025-11-02", "2025-11-02T04:00:00Z"},
	{"Pacific/Apia", "2011-12-30", "skipped"},
	{"Asia/Shanghai", "2026-11-22 10:00 CST", "2026-11-22T02:00:00Z"},
	{"America/Chicago", "2026-11-22 10:00 CST", "2026-11-22T16:00:00Z"},
	{"America/Chicago", "2026-07-01 10:00 CST", "ambiguous"},
	{"UTC", "2026-11-22 10:00 IST", "ambiguous"},
	{"UTC", "2026-11-22 10:00 XYZ", "unknown zone"},
	{"UTC", "Mon Nov 22 10:42:07 2026", "is a Sunday"},
	{"UTC", "Nov 22 13:00 PM", "is not a valid time"},
	{"UTC", "2026-11-22 10:00 UTC+1", "is not a valid time"},
	{"UTC", "9999999999", "outside the years"},

	// Common names of snapshots.
	{"UTC", "2026-11-22-01", "is not a valid time"},
	{"UTC", "2026-11-22-1042", "is not a valid time"},
	{"UTC", "2026-11-22T10-05", "is not a valid time"},
	{"UTC", "monday", "is not a valid time"},
	{"UTC", "backup 10:42", "is not a valid time"},
}

func TestParse(t *testing.T) {
	for _, c := range parseTests {
		got, err := Parse(c.text, testNow.In(location(t, c.local)))
		if want, notTime := time.Parse(time.RFC3339, c.want); notTime == nil {
			if err != nil || !got.Equal(want) {
				t.Errorf("%q in %s: got %v, %v; want %v", c.text, c.local, got, err, want)
			}
		} else if errs.KindOf(err) != errs.Invalid || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q in %s: got %v, %v; want error %q", c.text, c.local, got, err, c.want)
		}
	}
}

func TestParseAgo(t *testing.T) {
	const invalid = -1
	for text, want := range map[string]time.Duration{
		"0 seconds ago": 0, "20 hours ago": 20 * time.Hour, "1 year, 2 months ago": 425 * 24 * time.Hour,
		"3 hours": invalid, "-3 hours ago": invalid, "3 ages ago": invalid, "200 years, 200 years ago": invalid,
	} {
		if got, ok := ParseAgo(text); ok != (want != invalid) || ok && got != want {
			t.Errorf("%q: got %v, %v; want %v", text, got, ok, want)
		}
	}
}

// FuzzParse checks that results are representable and agree with package time on RFC 3339.
func FuzzParse(f *testing.F) {
	for _, c := range parseTests {
		f.Add(c.text)
	}
	f.Add("2026-11-22T10:42:07.5+05:45")
	f.Add("1 year, 2 months ago")
	now := testNow.In(location(f, "America/Havana"))
	f.Fuzz(func(t *testing.T, text string) {
		if ago, _ := ParseAgo(text); ago < 0 {
			t.Errorf("%q is %v ago", text, ago)
		}
		got, err := Parse(text, now)
		if err != nil {
			return
		}
		if !time.Unix(0, got.UnixNano()).Equal(got) {
			t.Errorf("%q: %v overflows nanoseconds", text, got)
		}
		if want, err := time.Parse(time.RFC3339, text); err == nil && !got.Equal(want) {
			t.Errorf("%q: got %v, want %v", text, got, want)
		}
	})
}
