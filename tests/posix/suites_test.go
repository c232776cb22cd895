package posix

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"dfs/internal/api/control"
	"dfs/tests/testenv"
)

// Third-party suites are built outside this repository; see docs/posix.md.
var (
	pjdfstest = flag.String("pjdfstest", "", "directory where pjdfstest was built")
	casesFlag = flag.String("cases", "", "patterns for the cases of a third-party suite, separated by spaces")
	limitFlag = flag.Duration("limit", 10*time.Minute, "timeout for each case of a third-party suite")
)

const (
	suiteScripts = "testdata/suites"
	suiteDir     = "/run/suite" // where a case finds its suite
)

// kernelSettingCases fail unless they can write to /proc/sys or /sys, which the sandbox forbids.
var kernelSettingCases = []string{"fcntl35", "fcntl35_64", "generic/460", "generic/597", "generic/598", "generic/650"}

// needSuite skips the test unless the directory of its suite is given. built is a file that the
// suite's build makes.
func needSuite(t *testing.T, dir, built string) {
	t.Helper()
	if dir == "" {
		t.Skip("run with make suites")
	}
	if os.Getenv("DFS_SUITE_MACHINE") == "" {
		t.Fatal("run with make suites, which keeps the suite from changing this machine")
	}
	if _, err := os.Stat(filepath.Join(dir, built)); err != nil {
		t.Fatalf("the suite is not built; docs/posix.md has the commands: %v", err)
	}
}

// chosen returns the names that match -cases, or all if there is no such flag.
func chosen(t *testing.T, names []string) []string {
	t.Helper()
	if len(names) == 0 {
		t.Fatal("the suite has no cases")
	}
	if *casesFlag == "" {
		return names
	}
	var all []string
	for pattern := range strings.FieldsSeq(*casesFlag) {
		before := len(all)
		for _, name := range names {
			if ok, _ := filepath.Match(pattern, name); ok {
				all = append(all, name)
			}
		}
		if len(all) == before {
			t.Fatalf("no case matches %q; the names look like %s", pattern, names[0])
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// sandboxed is command for one case of the suite in a directory; see the script sandbox.
func sandboxed(suite, dir string, env []string, args ...string) (string, int, error) {
	return command("", *limitFlag, env, suiteScripts+"/sandbox", append([]string{suite, dir}, args...)...)
}

// installScripts copies some of suiteScripts to a new directory that a sandbox can reach.
func installScripts(t *testing.T, dir string, names ...string) {
	t.Helper()
	mustSucceed(t, os.MkdirAll(dir, 0o755))
	for _, name := range names {
		text, err := os.ReadFile(filepath.Join(suiteScripts, name))
		mustSucceed(t, err)
		mustSucceed(t, os.WriteFile(filepath.Join(dir, name), text, 0o755))
	}
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A suiteMount is the mount of one cluster that a suite uses.
type suiteMount struct{ cluster, data, dir string }

// suiteMountOf returns the first mount of the cluster in a subdirectory.
func suiteMountOf(name string) suiteMount {
	m := suiteMount{cluster: filepath.Join(cluster.dir, name)}
	m.dir = filepath.Join(m.cluster, filepath.Base(cluster.mount(0)))
	m.data = filepath.Join(m.cluster, "node"+nodeID(0), "data")
	if *clientsFlag {
		m.data = filepath.Join(m.cluster, "clients", "1", "data")
	}
	return m
}

// queued returns the number of changes that the mount has queued for write-back since it started.
func (m suiteMount) queued() uint64 {
	st, err := control.GetStatus(context.Background(), m.data)
	if err != nil {
		return 0
	}
	return st.Leases.Queued
}

// A case can change neither the machine's files and settings nor its processes.
func TestSandbox(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "needs root for namespaces")
	}
	testenv.NeedPrograms(t, "ip", "mkfs.ext4", "setpriv")
	outside := t.TempDir()
	script := fmt.Sprintf(`
		for path in /etc /run/suite /proc/sys/vm/swappiness /sys/kernel; do test ! -w $path; done
		test -c /proc/sys/vm/drop_caches
		test ! -e /proc/%d
		su fsgqa -c 'touch /tmp/file'`, os.Getpid())
	out, _, err := command("", time.Minute, []string{"DISK=16M"}, suiteScripts+"/machine", suiteScripts+"/sandbox",
		outside, "/", "sh", "-exc", script)
	if err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// outcome holds the results of one part of a suite.
type outcome struct {
	part                    string
	passed, failed, skipped int
	excluded                int // failed for a reason in exclusions.txt
	took                    time.Duration
	failures                []string
}

// verdict counts a case as skipped if skip has a reason, as passed if err is nil, and otherwise as
// failed, unless exclusion names an entry of exclusions.txt. It prints a line, because a run takes long.
func (o *outcome) verdict(name, skip, exclusion string, err error, output string) {
	output = output[max(0, len(output)-4000):]
	switch {
	case skip != "":
		o.skipped++
		fmt.Printf("%s skipped: %s\n", name, skip)
	case err == nil:
		o.passed++
		fmt.Printf("%s passed\n", name)
	case exclusion != "" && !errors.Is(err, errTimedOut):
		o.excluded++
		fmt.Printf("%s excluded: %s\n%s\n", name, exclusion, output)
	default:
		o.failed++
		o.failures = append(o.failures, fmt.Sprintf("%s: %v", name, err))
		fmt.Printf("%s FAILED: %v\n%s\n", name, err, output)
	}
}

var errTimedOut = errors.New("timed out")

// reportSuite prints a table of results and reports each failure as a test error.
func reportSuite(t *testing.T, suite string, all []outcome) {
	t.Helper()
	var b strings.Builder
	tab := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(tab, "%s\tpassed\tfailed\texcluded\tskipped\tseconds\t\n", suite)
	total := outcome{part: "all"}
	for _, o := range all {
		total.passed += o.passed
		total.failed += o.failed
		total.excluded += o.excluded
		total.skipped += o.skipped
		total.took += o.took
		total.failures = append(total.failures, o.failures...)
	}
	for _, o := range append(all, total) {
		fmt.Fprintf(tab, "%s\t%d\t%d\t%d\t%d\t%.0f\t\n", o.part, o.passed, o.failed, o.excluded, o.skipped, o.took.Seconds())
	}
	tab.Flush()
	fmt.Println(b.String())
	for _, f := range total.failures {
		t.Errorf("%s: %s", suite, f)
	}
}

// command runs a program in dir and returns its output and exit status. On timeout its process
// group gets SIGTERM, then SIGKILL.
func command(dir string, limit time.Duration, env []string, name string, args ...string) (string, int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error {
		group := -cmd.Process.Pid
		time.AfterFunc(5*time.Second, func() { _ = syscall.Kill(group, syscall.SIGKILL) })
		return syscall.Kill(group, syscall.SIGTERM)
	}
	cmd.WaitDelay = 10 * time.Second
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		err = fmt.Errorf("%w after %v", errTimedOut, limit)
	}
	return string(out), cmd.ProcessState.ExitCode(), err
}

// inParallel calls fn for each item with limited parallelism, and sums the outcomes by part.
func inParallel(parallelism int, items []string, fn func(item string) outcome) []outcome {
	parts := map[string]*outcome{}
	var order []string
	var mu sync.Mutex
	var all sync.WaitGroup
	slots := make(chan struct{}, parallelism)
	for _, item := range items {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			began := time.Now()
			o := fn(item)
			mu.Lock()
			defer mu.Unlock()
			sum := parts[o.part]
			if sum == nil {
				sum = &outcome{part: o.part}
				parts[o.part] = sum
				order = append(order, o.part)
			}
			sum.passed, sum.failed, sum.skipped = sum.passed+o.passed, sum.failed+o.failed, sum.skipped+o.skipped
			sum.excluded += o.excluded
			sum.took += time.Since(began)
			sum.failures = append(sum.failures, o.failures...)
		})
	}
	all.Wait()
	slices.Sort(order)
	var sums []outcome
	for _, part := range order {
		sums = append(sums, *parts[part])
	}
	return sums
}

// expectedFailure is the TAP directive that marks a known failure.
const expectedFailure = "# TO" + "DO"

var tapLine = regexp.MustCompile(`(?m)^(not )?ok \d+(.*)$`)

// TestPjdfstest runs pjdfstest on one mount, and then through a wrapper that spreads its calls over
// all three.
func TestPjdfstest(t *testing.T) {
	needSuite(t, *pjdfstest, "pjdfstest")
	names, err := fs.Glob(os.DirFS(filepath.Join(*pjdfstest, "tests")), "*/*.t")
	mustSucceed(t, err)
	names = chosen(t, names)
	runBothModes(t, func(w *workspace) {
		suite := suiteDir
		if w.spread {
			suite = spreadOut(t, *pjdfstest)
		}
		reportSuite(t, "pjdfstest", inParallel(2, names, func(name string) outcome {
			dir := filepath.Join(cluster.mount(0), w.dir)
			out, _, err := sandboxed(*pjdfstest, dir, nil, "sh", filepath.Join(suite, "tests", name))
			return countTAP(name, out, err)
		}))
	})
	fmt.Println("changes queued for write-back:", suiteMountOf("c").queued())
}

// countTAP counts the checks in the output of one script of pjdfstest.
func countTAP(name, out string, err error) outcome {
	o := outcome{part: filepath.Dir(name)}
	checks := tapLine.FindAllStringSubmatch(out, -1)
	if err == nil && !strings.Contains(out, fmt.Sprintf("1..%d\n", len(checks))) {
		err = errors.New("the number of checks differs from the plan")
	}
	if err != nil {
		o.verdict(name, "", "", err, out)
	}
	for _, m := range checks {
		switch {
		case len(checks) == 1 && m[1] == "": // what a script for another system prints
			o.skipped++
		case m[1] == "":
			o.passed++
		case strings.Contains(m[2], expectedFailure):
			o.skipped++
		default:
			o.failed++
			o.failures = append(o.failures, name+": "+m[0])
		}
	}
	return o
}

// spreadOut copies the suite, replaces its binary with the wrapper, and returns the copy's path.
func spreadOut(t *testing.T, suite string) string {
	t.Helper()
	dir := filepath.Join(cluster.dir, "pjdfstest")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(filepath.Join(dir, "tests"), os.DirFS(filepath.Join(suite, "tests"))); err != nil {
		t.Fatal(err)
	}
	writeMountWrapper(t, filepath.Join(dir, "pjdfstest"), filepath.Join(suiteDir, "pjdfstest"))
	return dir
}

// writeMountWrapper writes a script that runs program in the current directory as seen through one
// of the mounts, chosen by PID.
func writeMountWrapper(t *testing.T, script, program string) {
	t.Helper()
	text := fmt.Sprintf(`#!/bin/sh
here=$(pwd)
case $(($$ %% 3)) in 0) mount="%s" ;; 1) mount="%s" ;; 2) mount="%s" ;; esac
cd "$mount/${here#%s/c/*/}" 2>/dev/null
exec "%s" "$@"
`, cluster.mount(0), cluster.mount(1), cluster.mount(2), cluster.dir, program)
	if err := os.WriteFile(script, []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
}
