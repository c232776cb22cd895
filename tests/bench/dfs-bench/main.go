// Command dfs-bench runs the benchmarks of package bench and prints their results.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

	"github.com/spf13/cobra"
)

const help = `Benchmark dfs on this machine. Each baseline is measured in the same run, because absolute results
vary from day to day.

The benchmarks that start a cluster run the binary that --dfs names. Those that have the flag --against
compare it with a second one. multicast, replication and objects measure the code that this program
was built with.

With --round-trip, a benchmark runs in a network namespace of its own, in which every packet is
delayed, also between nodes and in the baseline. That needs root.`

// env holds the flags that all commands share.
type env struct {
	dfs    string // the binary under test; empty means the one next to this program
	asJSON bool

	roundTrip time.Duration // added to each exchange over TCP
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	err := newRoot().ExecuteContext(ctx)
	if err == nil {
		return
	}
	fmt.Fprintln(os.Stderr, "dfs-bench: error:", err)
	if next := hint.Of(err); next != "" {
		fmt.Fprintln(os.Stderr, "dfs-bench: hint:", next)
	}
	if errors.Is(err, errs.Invalid) {
		os.Exit(2)
	}
	os.Exit(1)
}

func newRoot() *cobra.Command {
	e := &env{}
	root := &cobra.Command{
		Use:  "dfs-bench",
		Long: help,
		Example: `  dfs-bench fs --cluster             # through the mounts of three nodes
  dfs-bench failover                 # how long a writer waits when a node dies
  dfs-bench upgrade                  # what a rolling upgrade costs the writers of a client
  dfs-bench multicast                # messages between three processes
  dfs-bench multicast --in-process   # the cores alone
  dfs-bench replication              # with log and index
  dfs-bench objects                  # replicated objects against multicast
  dfs-bench replicate                # three copies of Redis against one
  dfs-bench history                  # dfs diff and dfs restore against diff and cp
  dfs-bench backup                   # dfs backup against restic
  dfs-bench ageing                   # an old filesystem against a young one
  dfs-bench compression DIR          # a cold copy of a tree against a fresh one
  dfs-bench idle                     # the CPU time of an idle node
  dfs-bench scrub                    # a client during a scrub
  dfs-bench transfer                 # the state transfer to a node that was absent
  dfs-bench removal                  # removing files with 50 idle clients against one
  dfs-bench overwrite                # the space and the purge of a striped file that is overwritten
  dfs-bench scale                    # 12 nodes against 3`,
		PersistentPreRunE: func(*cobra.Command, []string) error { return e.addRoundTrip() },
		SilenceErrors:     true,
		SilenceUsage:      true,
		CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true},
	}
	root.PersistentFlags().StringVar(&e.dfs, "dfs", "", "the dfs `binary` to measure (default: next to this program)")
	root.PersistentFlags().BoolVar(&e.asJSON, "json", false, "print JSON")
	root.PersistentFlags().DurationVar(&e.roundTrip, "round-trip", 0, "add this `time` to each round trip over TCP")
	root.AddCommand(newFS(e), newFailover(e), newUpgrade(e),
		newMulticast(e), newReplication(e), newObjects(e), newScale(e),
		newAgeing(e), newHistory(e), newReplicate(e), newIdle(e), newScrub(e), newDisks(e), newRebuild(e),
		newTransfer(e), newBackup(e), newRemoval(e), newOverwrite(e), newCompression(e), newMember(), newLoopback())
	return root
}

// usageError returns an error in the command line whose hint is next.
func usageError(next, format string, args ...any) error {
	return hint.Add(errs.New(errs.Invalid, format, args...), "%s", next)
}

// binary returns the absolute path of the dfs binary under test.
func (e *env) binary() (string, error) {
	if e.dfs != "" {
		return findBinary(e.dfs)
	}
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	return findBinary(filepath.Join(filepath.Dir(self), "dfs"))
}

// findBinary returns the absolute path of a program.
func findBinary(name string) (string, error) {
	path, err := exec.LookPath(name)
	if err != nil {
		return "", usageError("give the path of a dfs binary", "%v", err)
	}
	return filepath.Abs(path)
}

// findBaseline is findBinary for the value of --against, which may be empty.
func findBaseline(name string) (string, error) {
	if name == "" {
		return "", nil
	}
	return findBinary(name)
}

// self returns a command that runs this program again.
func self(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/proc/self/exe", args...)
	cmd.Args[0], cmd.Stderr = os.Args[0], os.Stderr
	return cmd
}

// worker returns the command for a worker process.
func worker(ctx context.Context) *exec.Cmd { return self(ctx, "member") }

// progress prints a message to stderr, unless the output is JSON.
func (e *env) progress(text string) {
	if !e.asJSON {
		fmt.Fprintln(os.Stderr, "dfs-bench:", text)
	}
}

func printJSON(v any) error {
	enc := json.NewEncoder(os.Stdout)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}
