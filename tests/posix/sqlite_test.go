package posix

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

var sqlite = flag.String("sqlite", "", "SQLite source directory, with mptester and testfixture built")

// sqliteScripts are mptester scripts in which several clients write to one database, and some
// crash. config02 is omitted: it writes so many small pages that clients time out on a slow
// machine.
var sqliteScripts = []string{"crash01", "multiwrite01", "config01"}

// sqliteMapped replaces config02. Its clients read the start of the database through mmap.
const sqliteMapped = `PRAGMA page_size=4096;
--task 1
  PRAGMA mmap_size=28672;
--end
--task 2
  PRAGMA mmap_size=28672;
--end
--task 3
  PRAGMA mmap_size=8192;
--end
--task 4
  PRAGMA mmap_size=65536;
--end
--task 5
  PRAGMA mmap_size=268435456;
--end
--source %[1]s
--wait all
--source %[1]s
--wait all
`

// sqliteLocking matches the SQLite tests that involve locking or multiple processes.
var sqliteLocking = regexp.MustCompile(`^(lock[0-9]*|busy2?|exclusive2?|shared([0-9AB]|lock)?|pager1|savepoint|` +
	`schema3|exists|external_reader|unixexcl|` +
	`jrnlmode[0-9]?|nolock|tkt-5d863f876e|tkt-fc62af4523)\.test$`)

// sqliteExcluded matches the expected failures. WAL mode uses a mapped file as shared memory, which
// does not work across machines, and two cases assume that they do not run as root.
var sqliteExcluded = regexp.MustCompile(`^(busy2-2|exists-wal-|pager1\.4\.(7\.2|8\.1)$)`)

var (
	mptesterSummary    = regexp.MustCompile(`Summary: (\d+) errors out of (\d+) tests`)
	testfixtureSummary = regexp.MustCompile(`(?m)^(\d+) errors out of (\d+) tests`)
	testfixtureFailed  = regexp.MustCompile(`(?m)^!Failures on these tests: (.*)$`)
)

// TestSQLiteLocking runs SQLite's locking tests with their child processes spread over the mounts.
func TestSQLiteLocking(t *testing.T) {
	if *sqlite == "" {
		t.Skip("run with make suites SQLITE=dir")
	}
	built, err := filepath.Abs(*sqlite)
	if err != nil {
		t.Fatal(err)
	}
	tests, err := filepath.Glob(filepath.Join(built, "test", "*.test"))
	if err != nil || len(tests) == 0 {
		t.Fatalf("no tests in %s: %v", built, err)
	}
	run := func(part, program string, summary *regexp.Regexp, args ...string) outcome {
		w := newWorkspace(t, false)
		script := filepath.Join(cluster.dir, program)
		writeMountWrapper(t, script, filepath.Join(built, program))
		// The test programs spawn children through argv[0], so point it at the wrapper.
		as := []string{
			"-c", `name=$0; program=$1; shift; exec -a "$name" "$program" "$@"`, script, filepath.Join(built, program),
		}
		began := time.Now()
		out, _, err := command(filepath.Join(cluster.mount(0), w.dir), 20*time.Minute, nil, "bash",
			append(as, args...)...)
		o := outcome{part: part, took: time.Since(began)}
		m := summary.FindStringSubmatch(out)
		if m == nil {
			o.failed, o.failures = 1, []string{fmt.Sprintf("%s: %v: %s", part, err, out[max(0, len(out)-2000):])}
			return o
		}
		o.failed, _ = strconv.Atoi(m[1])
		o.passed, _ = strconv.Atoi(m[2])
		o.passed -= o.failed
		if m := testfixtureFailed.FindStringSubmatch(out); m != nil {
			for _, name := range strings.Fields(m[1]) {
				if sqliteExcluded.MatchString(name) {
					o.failed, o.skipped = o.failed-1, o.skipped+1
					continue
				}
				details := regexp.MustCompile("(?m)^! "+regexp.QuoteMeta(name)+" .*$").FindAllString(out, -1)
				o.failures = append(o.failures, name+" "+strings.Join(details, " "))
			}
		}
		if o.failed > 0 && len(o.failures) == 0 {
			o.failures = []string{part + ": " + m[0]}
		}
		return o
	}
	var all []outcome
	for _, name := range sqliteScripts {
		all = append(all, run(name, "mptester", mptesterSummary, "db", filepath.Join(built, "mptest", name+".test")))
	}
	mapped := filepath.Join(t.TempDir(), "mapped.test")
	if err := os.WriteFile(mapped, fmt.Appendf(nil, sqliteMapped, filepath.Join(built, "mptest", "multiwrite01.test")),
		0o644); err != nil {
		t.Fatal(err)
	}
	all = append(all, run("mapped", "mptester", mptesterSummary, "db", mapped))
	for _, file := range tests {
		if name := filepath.Base(file); sqliteLocking.MatchString(name) {
			all = append(all, run(name, "testfixture", testfixtureSummary, file))
		}
	}
	reportSuite(t, "SQLite", all)
}
