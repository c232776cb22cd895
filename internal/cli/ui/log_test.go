package ui

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/tests/testenv"
)

// A program makes a change every so many milliseconds. Its steps are +added, -removed, =overwritten and
// >old>new. The name of a directory ends with a slash, and # stands for the number of the round.
type program struct {
	start, every, rounds int
	steps                string
	node                 ids.NodeID
	forks                bool // each step is a process
}

// logOf returns the events of the programs, newest first.
func logOf(programs ...program) (events changeset) {
	for i, p := range programs {
		at := 1e15 + hlc.Timestamp(p.start)*1e6 + hlc.Timestamp(2*i)
		for round := range max(p.rounds, 1) {
			for step := range strings.FieldsSeq(strings.ReplaceAll(p.steps, "#", strconv.Itoa(round))) {
				author := mountcall.Author{Node: p.node, Process: uint32(1 + i)}
				if p.forks {
					author.Process = uint32(1000 + len(events))
				}
				events = append(events, eventOf(step, at, author))
				at += hlc.Timestamp(cmp.Or(p.every, 20)) * 1e6
			}
		}
	}
	slices.SortFunc(events, func(a, b mountcall.Event) int { return cmp.Compare(b.Time, a.Time) })
	return events
}

func eventOf(step string, at hlc.Timestamp, author mountcall.Author) mountcall.Event {
	state := func(name string, at hlc.Timestamp) *mountcall.State {
		if dir, ok := strings.CutSuffix(name, "/"); ok {
			return &mountcall.State{Path: dir, At: at, Mode: unix.S_IFDIR}
		}
		return &mountcall.State{Path: name, At: at, Mode: unix.S_IFREG}
	}
	from, to, _ := strings.Cut(step[1:], ">")
	e := mountcall.Event{Time: at, Old: state(from, at-1), New: state(cmp.Or(to, from), at)}
	switch e.Author = author; step[0] {
	case '+':
		e.Action, e.Old = mountcall.Added, nil
	case '-':
		e.Action, e.New = mountcall.Removed, nil
	case '=':
		e.Action, e.Author.Process = mountcall.Modified, 0
	case '>':
		e.Action = mountcall.Renamed
	}
	return e
}

func TestLogRows(t *testing.T) {
	rm := program{start: 2000, steps: "-d/a -d/e/b -d/e/ -d/c -d/"}
	checkout := program{
		start: 4000, steps: "+r/.git/lock -r/old/f -r/old/ -r/a +r/a +r/b >r/.git/lock>r/.git/index =r/.git/log",
	}
	const removed, checkedOut = "d[removed:5]", "r[added:1 modified:2 removed:2 written:1]"
	const both = checkedOut + " " + removed
	for name, c := range map[string]struct {
		programs []program
		want     string
	}{
		"quiet":              {[]program{rm, checkout}, both},
		"logger":             {[]program{rm, checkout, {rounds: 300, steps: "=r/log"}}, "r/log[modified:1] " + both},
		"spool":              {[]program{rm, checkout, {rounds: 300, steps: "+s/#"}}, "s[added:300] " + both},
		"spool above":        {[]program{rm, checkout, {rounds: 300, steps: "+#"}}, "[added:300] " + both},
		"status file":        {[]program{rm, checkout, {rounds: 150, steps: "+t# >t#>s"}}, "s[written:1] " + both},
		"slow logger":        {[]program{rm, {every: 2010, rounds: 9, steps: "=log"}}, "log[modified:1] " + removed},
		"logger in the tree": {[]program{rm, {rounds: 102, steps: "=d/c"}}, removed + " d/c[modified:1]"},
		"other author":       {[]program{rm, {start: 2010, steps: "-x -y", node: 2}}, removed + " [removed:2]"},
		"stalled rm":         {[]program{{every: 3000, steps: rm.steps}}, removed},
		"two deletions":      {[]program{rm, {start: 2010, steps: "-x/f -x/"}}, removed + " x[removed:2]"},
		"made and removed":   {[]program{{steps: "+d/ +d/a"}, {start: 40, steps: "-d/a -d/"}}, "d[removed:2] d[added:2]"},
		"long copy":          {[]program{{rounds: 100, steps: "+d/#/ +d/#/f"}}, "d[added:200]"},
		"long checkout":      {[]program{{rounds: 100, steps: "-d/# +d/# -d/e/# +d/e/#"}}, "d[modified:200]"},
		"slow loop":          {[]program{{every: 3000, steps: rm.steps, forks: true}}, removed},
		"loop":               {[]program{{rounds: 9, steps: "+a/# -b/#", forks: true}}, "b[removed:9] a[added:9]"},
		"xargs":              {[]program{{steps: "-d/a -d/b"}, {start: 10, steps: "-d/c -d/e"}}, "d[removed:4]"},
		"rm and rmdir":       {[]program{{steps: "-d/a -d/b"}, {start: 50, steps: "-d/"}}, "d[removed:3]"},
		"rm -i":              {[]program{{every: 90_000, steps: rm.steps}}, removed},
		"loop over files":    {[]program{{every: 20_000, rounds: 4, steps: "-d/#", forks: true}}, "d[removed:4]"},
		"two commands":       {[]program{{steps: "-a -b"}, {start: 2000, steps: "-c"}}, "c[removed:1] [removed:2]"},
		"removed twice":      {[]program{{steps: "-f +f -f", forks: true}}, "f[removed:1] f[added:1]"},
		"editor":             {[]program{{steps: "+4913 -4913 >f>f~ +f -f~"}}, "f[modified:1]"},
	} {
		var rows []string
		for _, r := range logPageOf(logOf(c.programs...), false).Rows {
			rows = append(rows, r.Path+strings.TrimPrefix(fmt.Sprint(r.Counts), "map"))
		}
		if got := strings.Join(rows, " "); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

// The pages show each event once, and end between deletions even though a logger never pauses.
func TestLogPages(t *testing.T) {
	rng := testenv.Rand(t)
	const deletions = 3 * maxLogRows
	programs := []program{{every: 300, rounds: 8 * deletions, steps: "=log"}}
	for i := range deletions {
		programs = append(programs, program{start: 2000 * i, rounds: 2 + rng.IntN(40), steps: fmt.Sprintf("-%d/#", i)})
	}
	for _, limit := range []int{100 + rng.IntN(500), maxEvents} {
		rest, rows := logOf(programs...), 0
		for len(rest) > 0 {
			p := logPageOf(slices.Clone(rest[:min(limit, len(rest))]), len(rest) > limit)
			left := len(rest)
			for _, r := range p.Rows {
				left, rows = left-r.Events, rows+min(r.Counts[mountcall.Removed], 1)
			}
			rest = slices.DeleteFunc(rest, func(e mountcall.Event) bool { return mountcall.FormatTime(e.Time) > p.Older })
			if len(rest) != left || len(p.Rows) == 0 || len(p.Rows) > maxLogRows {
				t.Fatalf("limit %d: %d rows leave %d events, but the next pages have %d", limit, len(p.Rows), left, len(rest))
			}
		}
		if rows != deletions {
			t.Errorf("limit %d: %d rows for %d deletions", limit, rows, deletions)
		}
	}
}

func TestPageHint(t *testing.T) {
	const command = "undo that: dfs restore --at 5 --touch /mnt/--to"
	if got := pageHint("give --to a new name, or " + command); got != "give “Restore as” a new name, or "+command {
		t.Error(got)
	}
}
