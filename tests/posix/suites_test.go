package posix

import (
	"context"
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
)

// Third-party suites are built outside this repository and located through flags.
var (
	pjdfstest = flag.String("pjdfstest", "", "directory where pjdfstest was built")
)

// outcome holds the results of one part of a suite.
type outcome struct {
	part                    string
	passed, failed, skipped int
	took                    time.Duration
	failures                []string
}

// reportSuite prints a table of results and reports each failure as a test error.
func reportSuite(t *testing.T, suite string, all []outcome) {
	t.Helper()
	var b strings.Builder
	tab := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(tab, "%s\tpassed\tfailed\tskipped\tseconds\t\n", suite)
	total := outcome{part: "all"}
	for _, o := range all {
		total.passed += o.passed
		total.failed += o.failed
		total.skipped += o.skipped
		total.took += o.took
		total.failures = append(total.failures, o.failures...)
	}
	for _, o := range append(all, total) {
		fmt.Fprintf(tab, "%s\t%d\t%d\t%d\t%.0f\t\n", o.part, o.passed, o.failed, o.skipped, o.took.Seconds())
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
		err = fmt.Errorf("timed out after %v", limit)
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
	if *pjdfstest == "" {
		t.Skip("run with make posix PJDFSTEST=dir")
	}
	runBothModes(t, func(w *workspace) {
		suite, err := filepath.Abs(*pjdfstest)
		if err != nil {
			t.Fatal(err)
		}
		if w.spread {
			suite = spreadOut(t, suite)
		}
		var files []string
		err = filepath.WalkDir(filepath.Join(suite, "tests")+"/", func(path string, d fs.DirEntry, err error) error {
			if strings.HasSuffix(path, ".t") {
				files = append(files, path)
			}
			return err
		})
		if err != nil || len(files) == 0 {
			t.Fatalf("no tests in %s: %v", suite, err)
		}
		reportSuite(t, "pjdfstest", inParallel(2, files, func(file string) outcome {
			o := outcome{part: filepath.Base(filepath.Dir(file))}
			name := o.part + "/" + filepath.Base(file)
			out, _, err := command(filepath.Join(cluster.mount(0), w.dir), 10*time.Minute, nil, "sh", file)
			if err != nil {
				o.failed, o.failures = o.failed+1, append(o.failures, fmt.Sprintf("%s: %v", name, err))
			}
			for _, m := range tapLine.FindAllStringSubmatch(out, -1) {
				if m[1] == "" || strings.Contains(m[2], expectedFailure) {
					o.passed++
					continue
				}
				o.failed, o.failures = o.failed+1, append(o.failures, name+": "+m[0])
			}
			return o
		}))
	})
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
	writeMountWrapper(t, filepath.Join(dir, "pjdfstest"), filepath.Join(suite, "pjdfstest"))
	return dir
}

// writeMountWrapper writes a script that runs program in the current directory as seen through one
// of the mounts, chosen by PID.
func writeMountWrapper(t *testing.T, script, program string) {
	t.Helper()
	text := fmt.Sprintf(`#!/bin/sh
here=$(pwd)
cd "%s/c/mnt$(($$ %% %d + 1))/${here#%s/c/mnt?/}" 2>/dev/null
exec "%s" "$@"
`, cluster.dir, mounts, cluster.dir, program)
	if err := os.WriteFile(script, []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
}
