package timefmt

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// A tool is a shell command that prints one time per instant. It runs in a directory that has the
// instants as lines of "dates", as modification times of f*, and as commits.
type tool struct {
	command   string
	precision time.Duration
	zoned     bool // the output has an offset or an abbreviation
}

const (
	wholeDay = 26 * time.Hour
	lsColumn = ` f* | sed -E 's/^[^ ]+ 1 0 (.*) f[0-9]+$/\1/'`
	gitLog   = "git log --reverse --format=%ad times --date="
)

var tools = []tool{
	{"date -f dates", time.Second, true},
	{"date -f dates -u", time.Second, true},
	{"date -f dates -R", time.Second, true},
	{"date -f dates -I", wholeDay, false},
	{"date -f dates -Ihours", time.Hour, true},
	{"date -f dates -Iminutes", time.Minute, true},
	{"date -f dates -Ins", 1, true},
	{"date -f dates --rfc-3339=ns", 1, true},
	{"date -f dates +%s.%N", 1, true},
	{"date -f dates +%c", time.Second, false},
	{"date -f dates +%FT%T%z", time.Second, true},
	{"date -f dates +%FT%T%::z", time.Second, true},
	{"date -f dates +%FT%T%:::z", time.Second, true},
	{"date -f dates '+%F %T %Z'", time.Second, true},
	{"date -f dates '+%a %b %e %r %Z %Y'", time.Second, true}, // en_US
	{"date -f dates '+%a %e %b %T %Z %Y'", time.Second, true}, // en_GB
	{"date -f dates '+%A %d %B %Y %r %Z'", time.Second, true}, // en_IN
	{"stat -c %y f*", 1, true},
	{"stat -c %.12Y f*", 1, true},
	{"ls -og" + lsColumn, wholeDay, false},
	{"ls -og --time-style=iso" + lsColumn, wholeDay, false},
	{"ls -og --time-style=long-iso" + lsColumn, time.Minute, false},
	{"ls -og --full-time" + lsColumn, 1, true},
	{`find f* -printf '%t\n'`, 1, false},
	{`find f* -printf '%T+\n'`, 1, false},
	{`find f* -printf '%T+ %Tz\n'`, 1, true},
	{`find f* -printf '%T@\n'`, 1, true},
	{gitLog + "default", time.Second, true},
	{gitLog + "local", time.Second, false},
	{gitLog + "iso", time.Second, true},
	{gitLog + "iso-strict", time.Second, true},
	{gitLog + "rfc", time.Second, true},
	{gitLog + "raw", time.Second, true},
	{gitLog + "short", wholeDay, false},
}

// run returns the lines that a shell command prints, and checks their number.
func run(t *testing.T, dir, tz, command, input string, want int) []string {
	t.Helper()
	cmd := exec.Command("sh", "-c", command)
	cmd.Dir, cmd.Stdin, cmd.Stderr = dir, strings.NewReader(input), t.Output()
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C", "TZ=" + tz}
	out, err := cmd.Output()
	lines := strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
	if err != nil || len(lines) != want {
		t.Fatalf("%s: %d lines, want %d: %v", command, len(lines), want, err)
	}
	return lines
}

// samples returns instants in winter, in summer and around each transition of 2024.
func samples(loc *time.Location) []time.Time {
	start := time.Date(2024, time.January, 2, 0, 4, 5, 123456789, loc)
	all := []time.Time{start, start.AddDate(0, 6, 0).Add(12 * time.Hour)}
	for t := start; t.Year() == start.Year(); t = t.Add(time.Hour) {
		if offsetOf(t) != offsetOf(t.Add(time.Hour)) {
			for d := -2 * time.Hour; d <= 3*time.Hour; d += 30 * time.Minute {
				all = append(all, t.Add(d))
			}
		}
	}
	return all
}

// dateInput returns the instants as input for date -f.
func dateInput(instants []time.Time) string {
	var b strings.Builder
	for _, at := range instants {
		fmt.Fprintf(&b, "@%d.%09d\n", at.Unix(), at.Nanosecond())
	}
	return b.String()
}

// toolDir returns the directory that a tool expects.
func toolDir(t *testing.T, instants []time.Time) string {
	dir, commits := t.TempDir(), ""
	for i, at := range instants {
		path := filepath.Join(dir, fmt.Sprintf("f%03d", i))
		if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Chtimes(path, at, at)); err != nil {
			t.Fatal(err)
		}
		commits += fmt.Sprintf("commit refs/heads/times\ncommitter a <a@b> %d %s\ndata 0\n",
			at.Unix(), at.Format("-0700"))
	}
	run(t, dir, "UTC", "cat >dates", dateInput(instants), 0)
	run(t, dir, "UTC", "git init -q && git fast-import --quiet", commits, 0)
	return dir
}

// repeated reports whether the clocks show the same time at another instant.
func repeated(at time.Time) bool {
	for d := -3 * time.Hour; d <= 3*time.Hour; d += 30 * time.Minute {
		if d != 0 && at.Add(d).Format(time.DateTime) == at.Format(time.DateTime) {
			return true
		}
	}
	return false
}

// Every format, in zones with unusual offsets, abbreviations and transitions.
func TestTools(t *testing.T) {
	for _, tz := range []string{
		"UTC", "Europe/Dublin", "America/Havana", "America/St_Johns", "America/Santiago", "Asia/Kathmandu",
		"Australia/Lord_Howe", "Antarctica/Troll", "AAA-1BBB,M3.5.0,M10.5.0/3",
	} {
		now := time.Now().In(location(t, tz))
		instants := append(samples(now.Location()), now.AddDate(0, -5, 0)) // ls omits the year of the last
		dir := toolDir(t, instants)
		for _, tool := range tools {
			for i, text := range run(t, dir, tz, tool.command, "", len(instants)) {
				got, err := Parse(text, now)
				if want := instants[i]; !tool.zoned && strings.Contains(text, ":") && repeated(want) {
					if !errors.Is(err, ErrAmbiguous) {
						t.Errorf("TZ=%s %s: %q: got %v, %v; want ErrAmbiguous", tz, tool.command, text, got, err)
					}
				} else if err != nil || got.After(want) || want.Sub(got) >= tool.precision {
					t.Errorf("TZ=%s %s: %q: got %v, %v; want %v", tz, tool.command, text, got, err, want)
				}
			}
		}
	}
}

// The formats of git that depend on the current time.
func TestGitRecent(t *testing.T) {
	now := time.Date(2024, time.December, 31, 12, 0, 0, 0, time.UTC)
	instants := []time.Time{now.Add(-3 * time.Hour)}
	for _, days := range []int{1, 4, 21, 300, 365} {
		instants = append(instants, now.AddDate(0, 0, -days))
	}
	dir := toolDir(t, instants)
	for _, format := range []string{"human", "relative"} {
		command := fmt.Sprintf("GIT_TEST_DATE_NOW=%d %s%s", now.Unix(), gitLog, format)
		for i, text := range run(t, dir, "UTC", command, "", len(instants)) {
			got, err := Parse(text, now)
			if ago, ok := ParseAgo(text); ok {
				got, err = now.Add(-ago), nil
			}
			if err != nil || !got.Equal(instants[i]) {
				t.Errorf("%s: %q: got %v, %v; want %v", format, text, got, err, instants[i])
			}
		}
	}
}

// The output of date in every zone, read in that zone and in UTC.
func TestEveryZone(t *testing.T) {
	table, err := os.ReadFile("/usr/share/zoneinfo/zone1970.tab")
	zones := regexp.MustCompile(`(?m)^[A-Z,]+\t\S+\t(\S+)`).FindAllStringSubmatch(string(table), -1)
	if len(zones) == 0 {
		t.Fatalf("no zones; install tzdata: %v", err)
	}
	shared := regexp.MustCompile(` (CST|CDT|IST|PST) `)
	for _, row := range zones {
		tz, loc := row[1], location(t, row[1])
		instants := samples(loc)
		for i, text := range run(t, "", tz, "exec date -f -", dateInput(instants), len(instants)) {
			for _, local := range []*time.Location{loc, time.UTC} {
				got, err := Parse(text, testNow.In(local))
				if local == time.UTC && shared.MatchString(text) {
					if !errors.Is(err, ErrAmbiguous) {
						t.Errorf("%q in UTC: got %v, %v; want ErrAmbiguous", text, got, err)
					}
				} else if err != nil || got.Unix() != instants[i].Unix() {
					t.Errorf("%q of %s in %v: got %v, %v; want %v", text, tz, local, got, err, instants[i])
				}
			}
		}
	}
}
