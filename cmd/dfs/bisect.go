package main

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"math/bits"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"

	"github.com/spf13/cobra"
)

const bisectHelp = `Find the change below DIR that made COMMAND fail, by binary search over every retained change
between two times. Print when it was made, by which user on which node, and to which paths.
In a file that was kept open, such as a log or a database, the result is the single write.

COMMAND runs in DIR as it was at each moment that is tested, which is read-only. With --copy it runs in
a new copy below $TMPDIR instead, and may write there. $DFS_BISECT_TIME names the moment. The output
of COMMAND goes to standard error. Its exit code is read as by git bisect run:

  0                 good
  125               this moment cannot be tested; try another
  other, up to 127  bad
  128 and above     stop the search, as does a signal

Both ends are tested first. A moment at which DIR cannot be read is skipped. A COMMAND like ./test.sh
is taken from the tested directory, or from the current directory if it is not there. If moments
next to the change were skipped or are no longer retained, the result is a range, and says so.
The command refuses an interval in which a recovery may have lost changes. It warns if calls below
DIR had returned by one of the two times, but took effect later.`

func newBisect(e *env) *cobra.Command {
	var good, bad string
	var asJSON bool
	b := &bisection{env: e}
	cmd := &cobra.Command{
		Use:   "bisect --good TIME [--bad TIME] DIR -- COMMAND [ARG...]",
		Short: "Find the change that made a command fail",
		Long:  bisectHelp,
		Example: `  dfs bisect --good -2h /mnt/dfs/etc -- grep -q '^port = 80$' app.conf
  dfs bisect --good release --bad -10m --copy /mnt/dfs/src -- make test
  dfs bisect --good -1d --copy . -- sh -c 'make || exit 125; ./selftest'`,
		Args: func(cmd *cobra.Command, args []string) error {
			example := "for example: " + firstExample(cmd)
			if cmd.ArgsLenAtDash() != 1 || len(args) < 2 {
				return usageError(example, "dfs bisect needs a directory, then --, then a command")
			}
			if good == "" {
				return usageError(example, "dfs bisect needs --good")
			}
			return nil
		},
		ValidArgsFunction: func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveDefault
			}
			return nil, cobra.ShellCompDirectiveFilterDirs
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			if err := rejectEmptyFlags(cmd, "bad"); err != nil {
				return err
			}
			b.dir = args[0]
			b.command = args[1:]
			ends, err := await(ctx, e, guessNode(b.dir), func() ([2]hlc.Timestamp, error) {
				return b.resolve(ctx, good, bad)
			})
			if err != nil {
				return err
			}
			b.later, err = e.findLags(ctx, b.target, givenTime{good, ends[0]}, givenTime{bad, ends[1]})
			if err != nil {
				return err
			}
			c, err := history.Bisect(ctx, b.target, ends[0], ends[1], func(t history.Trial) (history.Verdict, error) {
				return b.test(ctx, t)
			})
			if err != nil {
				return cmp.Or(ctx.Err(), err)
			}
			return b.report(ctx, c, asJSON)
		},
	}
	f := cmd.Flags()
	f.StringVar(&good, "good", "", "a `TIME` at which the command succeeds")
	f.StringVar(&bad, "bad", "", "a later `TIME` at which it fails (default: now)")
	f.BoolVar(&b.copy, "copy", false, "run the command in a writable copy of the directory")
	f.BoolVar(&asJSON, "json", false, "print JSON")
	completeTimes(cmd, "good", "bad")
	return cmd
}

// bisection is one run of the command.
type bisection struct {
	env     *env
	dir     string // as the user named it
	command []string
	copy    bool
	target  mountcall.Target
	trials  []bisectTrial
	later   []*lagJSON
}

type bisectTrial struct {
	Time    string          `json:"time"`
	Verdict history.Verdict `json:"verdict"`
}

// resolve finds the directory, and returns the good and the bad moment.
func (b *bisection) resolve(ctx context.Context, good, bad string) (ends [2]hlc.Timestamp, err error) {
	if b.target, err = mountcall.ResolveDir(b.dir); err != nil {
		return ends, err
	}
	if b.target.Time != "" {
		return ends, usageError("name the directory in the present, and the times with --good and --bad",
			"%s is a historical path", b.dir)
	}
	if info, err := os.Stat(b.target.Abs()); err == nil && !info.IsDir() {
		return ends, hint.Add(errs.New(errs.NotDirectory, "%s is not a directory", b.dir),
			"name the directory that it is in")
	}
	if ends[0], err = mountcall.ResolveTime(ctx, b.target, good); err != nil {
		return ends, timeFlagError("good", err)
	}
	ends[1], err = mountcall.ResolveTime(ctx, b.target, bad)
	return ends, timeFlagError("bad", err)
}

// test runs the command at one moment, and reports the verdict.
func (b *bisection) test(ctx context.Context, t history.Trial) (verdict history.Verdict, err error) {
	verdict = history.Skip
	why := "the directory cannot be read"
	if t.Dir != "" {
		if verdict, why, err = b.run(ctx, t); err != nil {
			return verdict, err
		}
	}
	b.trials = append(b.trials, bisectTrial{t.At.String(), verdict})
	expected := max(len(b.trials), 3) + bits.Len(uint(t.Left-1))
	b.env.say("test %d of about %d: %v: %s (%s)", len(b.trials), expected, t.At, verdict, why)
	return verdict, nil
}

// The exit codes of git-bisect(1).
const (
	bisectSkip  = 125
	bisectAbort = 128 // and above
)

func (b *bisection) run(ctx context.Context, t history.Trial) (_ history.Verdict, why string, err error) {
	dir := t.Dir
	if b.copy {
		top, err := os.MkdirTemp("", "dfs-bisect-")
		if err != nil {
			return "", "", hint.Add(errs.Wrap(errs.IO, err, "create a directory for the copy"), "set TMPDIR")
		}
		defer removeCopy(top)
		dir = filepath.Join(top, filepath.Base(b.target.Abs()))
		cp := exec.CommandContext(ctx, "cp", "-a", "--", t.Dir+"/.", dir)
		cp.Stderr = b.env.stderr
		if cp.Run() != nil {
			return history.Skip, "the directory cannot be copied", ctx.Err()
		}
	}
	cmd := exec.CommandContext(ctx, b.program(dir), b.command[1:]...)
	cmd.Dir = dir
	cmd.Stdout = b.env.stderr
	cmd.Stderr = b.env.stderr
	cmd.Env = append(cmd.Environ(), "DFS_BISECT_TIME="+t.At.String())
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = longWait
	err = cmd.Run()
	if cmd.ProcessState == nil {
		return "", "", hint.Add(errs.Wrap(errs.Invalid, err, "run the command at %v", t.At),
			"name a program and its arguments; for shell syntax: -- sh -c 'COMMAND'")
	}
	switch code, why := cmd.ProcessState.ExitCode(), cmd.ProcessState.String(); {
	case ctx.Err() != nil:
		return "", "", ctx.Err()
	case code == 0:
		return history.Good, why, nil
	case code == bisectSkip:
		return history.Skip, why, nil
	case code > 0 && code < bisectAbort:
		return history.Bad, why, nil
	default:
		return "", "", hint.Add(errs.New(errs.Invalid, "the command stopped the search at %v: %s", t.At, why),
			"to count a crash as bad: -- sh -c 'COMMAND || exit 1'")
	}
}

// program returns the program to run in dir. A test script may be newer than the moments that it
// tests, so a relative path that dir lacks refers to the current directory.
func (b *bisection) program(dir string) string {
	name := b.command[0]
	if filepath.IsAbs(name) || !strings.Contains(name, "/") {
		return name
	}
	path := filepath.Join(dir, name)
	if _, err := os.Stat(path); err == nil && filepath.IsLocal(name) {
		return path
	}
	if path, err := filepath.Abs(name); err == nil {
		return path
	}
	return name
}

// removeCopy removes a tree, even if it has read-only directories.
func removeCopy(top string) {
	if errors.Is(os.RemoveAll(top), fs.ErrPermission) {
		_ = filepath.WalkDir(top, func(path string, d fs.DirEntry, err error) error {
			if err == nil && d.IsDir() {
				_ = os.Chmod(path, 0o700)
			}
			return nil
		})
		_ = os.RemoveAll(top)
	}
}

// bisectJSON is the output of dfs bisect --json.
type bisectJSON struct {
	LastGood string        `json:"last_good"`
	FirstBad string        `json:"first_bad"`
	Exact    bool          `json:"exact"` // Events is a single change
	Skipped  int           `json:"skipped,omitempty"`
	Thinned  bool          `json:"thinned,omitempty"`
	Events   []eventJSON   `json:"events"`
	Tests    []bisectTrial `json:"tests"`
	Later    []*lagJSON    `json:"later,omitempty"`
}

func (b *bisection) report(ctx context.Context, c history.Culprit, asJSON bool) error {
	if len(c.Events) == 0 && !c.Thinned {
		return hint.Add(errs.New(errs.Invalid, "the command succeeds at %v and fails at %v, but nothing that you can "+
			"see changed in between", c.LastGood, c.FirstBad), "it may be flaky, or depend on something outside of DIR")
	}
	p := &historyPrinter{env: b.env, mount: b.target.Mount, base: b.target.Path, users: map[uint32]string{}}
	if asJSON {
		return b.env.printJSON(bisectJSON{
			LastGood: c.LastGood.String(), FirstBad: c.FirstBad.String(), Exact: c.Exact(),
			Skipped: c.Skipped, Thinned: c.Thinned, Events: p.logJSON(ctx, c.Events, false).Events, Tests: b.trials,
			Later: b.later,
		})
	}
	b.env.print("last good  %v\nfirst bad  %v\n", c.LastGood, c.FirstBad)
	switch {
	case c.Thinned:
		b.env.print("The moments in between are no longer retained. The change is part of these:\n")
	case c.Skipped > 0:
		b.env.print("The moments in between cannot be tested. The change is one of these:\n")
	case !c.Exact():
		b.env.print("These files were written at the same time. The change is one of them:\n")
	default:
		b.env.print("The change that broke it:\n")
	}
	if err := p.printLog(ctx, c.Events, logFlags{}); err != nil {
		return err
	}
	b.env.say("to see it: dfs diff -p --from %v --to %v %s", c.LastGood, c.FirstBad, hint.Quote(b.dir))
	return nil
}
