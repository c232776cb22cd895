// Runner runs Go tests for the Makefile. It differs from go test in three ways.
//
// The runner keeps the test binaries, so the targets test, long, faults, posix and sim share one
// link of each. It never keeps a result.
//
// The runner gives each long test a process of its own, and runs several processes side by side. A
// test of a real cluster spends most of its time waiting for timeouts. t.Parallel cannot overlap
// these waits safely: a child that one test forks holds the other tests' descriptors until it
// calls exec, and closing a descriptor blocks while its mount is paused.
//
// The runner prints the CPU time of each process, including that of the nodes that the test has
// started in the background.
//
// Usage:
//
//	runner [flags] PACKAGE... [-- TEST FLAGS]
//
// The exit status is 0 only if at least one test was selected, and all selected tests passed.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// slowestList is the file that names the long tests of the second part, each in full.
const slowestList = "tests/slowest.txt"

// options is the parsed command line.
type options struct {
	binaries  string        // directory of the test binaries
	longList  string        // file that names the long tests
	only      string        // "quick", "long", or "" for all tests
	part      int           // 1 omits the long tests in slowestList, 2 selects them, and 0 is both
	together  bool          // the long tests of a package share one process
	isolate   bool          // each process gets a network namespace
	processes int           // how many run at a time
	timeout   time.Duration // for each process; 0 is none
	verbose   bool
	packages  []string
	testFlags []string
}

func parseOptions(args []string) (options, error) {
	var o options
	if i := slices.Index(args, "--"); i >= 0 {
		o.testFlags = args[i+1:]
		args = args[:i]
	}
	flags := flag.NewFlagSet("runner", flag.ContinueOnError)
	flags.StringVar(&o.binaries, "binaries", "bin/tests", "keep the test binaries in this directory")
	flags.StringVar(&o.longList, "list", "tests/long.txt", "the file that names the long tests")
	flags.StringVar(&o.only, "only", "", "run only the quick tests, or only the long tests: quick or long")
	flags.IntVar(&o.part, "part", 0, "1 omits the long tests in "+slowestList+", and 2 runs only those")
	flags.BoolVar(&o.together, "together", false, "run the long tests of a package in one process")
	flags.BoolVar(&o.isolate, "isolate", false, "as root, give each process a network namespace")
	flags.IntVar(&o.processes, "p", 1, "run this many processes at a time")
	flags.DurationVar(&o.timeout, "timeout", 15*time.Minute, "the limit for each process; 0 is none")
	flags.BoolVar(&o.verbose, "v", false, "also print the output of tests that pass")
	if err := flags.Parse(args); err != nil {
		return o, err
	}
	o.packages = flags.Args()
	if !slices.Contains([]string{"", "quick", "long"}, o.only) {
		return o, fmt.Errorf("-only=%s: want quick or long", o.only)
	}
	if o.part != 0 && (o.part != 1 && o.part != 2 || o.only != "long" || o.together) {
		return o, fmt.Errorf("-part=%d: want 1 or 2, with -only=long and without -together", o.part)
	}
	if o.processes < 1 {
		return o, fmt.Errorf("-p=%d: want at least 1", o.processes)
	}
	return o, nil
}

func main() {
	// .ci/run ends a step that hangs by sending SIGQUIT to all of its processes. The runner must
	// outlive that signal, to print the stacks that the tests have dumped.
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGQUIT)
	defer stop()

	var err error
	if os.Args[0] == supervisorName {
		err = supervise(os.Args[1:])
	} else {
		err = run(ctx, os.Args[1:], os.Stdout)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "runner:", err)
		os.Exit(1)
	}
}

// run builds and runs the tests that args select. It prints one line for each process. Once
// ctx is done, the jobs that have not started fail.
func run(ctx context.Context, args []string, out io.Writer) error {
	o, err := parseOptions(args)
	if err != nil {
		return err
	}
	jobs, err := plan(o)
	if err != nil {
		return err
	}
	if len(jobs) == 0 {
		return errors.New("no test is selected")
	}

	var mu sync.Mutex // guards out and failures
	var failures []string
	var group errgroup.Group
	group.SetLimit(o.processes)
	for _, j := range jobs {
		group.Go(func() error {
			r := result{err: context.Cause(ctx)}
			if r.err == nil {
				r = j.run(o)
			}
			mu.Lock()
			defer mu.Unlock()
			verdict := "ok  "
			if r.err != nil {
				verdict = "FAIL"
				failures = append(failures, j.name)
				fmt.Fprintf(out, "%s%v\n", r.output, r.err)
			} else if o.verbose {
				fmt.Fprintf(out, "%s", r.output)
			}
			fmt.Fprintf(out, "%s %6.1f s %6.1f s CPU  %s\n", verdict, r.wall.Seconds(), r.cpu.Seconds(), j.name)
			return r.err
		})
	}
	if group.Wait() != nil {
		return fmt.Errorf("%d of %d failed: %q", len(failures), len(jobs), failures)
	}
	return nil
}
