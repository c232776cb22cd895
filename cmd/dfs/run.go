package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/client"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/node/datadir"

	"github.com/spf13/cobra"
)

// Exit codes. Scripts depend on them.
const (
	exitOK          = 0
	exitFailed      = 1   // the operation failed
	exitUsage       = 2   // the command line or the configuration is wrong
	exitRefused     = 3   // a precondition failed; nothing was started
	exitNotRunning  = 4   // the node is not running
	exitCorrupt     = 5   // stored data fails verification
	exitNotMember   = 6   // the node is no longer a member
	exitDegraded    = 7   // dfs status: the cluster needs attention
	exitUnavailable = 8   // dfs status: calls on some or all files wait
	exitInterrupted = 130 // interrupted by a signal
)

const exitCodeHelp = `Exit codes:
  0    success
  1    the operation failed
  2    invalid command line or configuration
  3    a precondition failed (mount point, port, disk, clock, /dev/fuse); nothing was started
  4    the node is not running
  5    stored data is corrupt
  6    the node has left or was removed, the client was revoked, or the cluster was rolled back; do not restart it
  7    dfs status: the cluster is degraded
  8    dfs status: some or all files are unavailable
  130  interrupted
`

// env holds the standard streams and the state that commands share.
type env struct {
	stdin  io.Reader
	stdout io.Writer // data only
	stderr io.Writer // progress, errors and hints

	explained        sync.Once // the reason for a long wait is printed once
	printFingerprint bool      // see fingerprintFlag
}

// say prints a message to stderr.
func (e *env) say(format string, args ...any) { fmt.Fprintf(e.stderr, "dfs: "+format+"\n", args...) }

// print prints a result to stdout.
func (e *env) print(format string, args ...any) { fmt.Fprintf(e.stdout, format, args...) }

// printJSON prints a result to stdout as indented JSON.
func (e *env) printJSON(v any) error {
	enc := json.NewEncoder(e.stdout)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}

// run executes a command line and returns the exit code.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	out := &output{Writer: stdout, failed: cancel}
	e := &env{stdin: stdin, stdout: out, stderr: stderr}
	root := newRoot(e)
	root.SetArgs(args)
	root.SetIn(stdin)
	root.SetOut(out)
	root.SetErr(stderr)
	cmd, err := root.ExecuteContextC(ctx)
	if cmd.Name() != "node" && errors.As(err, new(config.ValidationErrors)) {
		err = hint.Add(err, "%s --help", cmd.CommandPath()) // the default hint refers to dfs node
	}
	if lost := out.close(); lost != nil {
		err = lost // usually the cause of any other error
	}
	if err == nil {
		return exitOK
	}
	if verdict, ok := err.(verdictError); ok {
		return verdict.code()
	}
	e.listToThaw(err)
	report(stderr, err)
	return exitCode(err)
}

// report prints an error and its hint.
func report(w io.Writer, err error) {
	text := err.Error()
	if errors.Is(err, context.Canceled) {
		text = "interrupted"
	}
	fmt.Fprintf(w, "%s%s\n", devcluster.ErrorPrefix, text)
	if next := hint.Of(err); next != "" {
		fmt.Fprintf(w, "%s%s\n", devcluster.HintPrefix, next)
	}
}

// usage is an error in the command line.
type usage struct{ error }

func (u usage) Unwrap() error { return u.error }

// usageError returns a usage error whose hint is next.
func usageError(next, format string, args ...any) error {
	return usage{hint.Add(errs.New(errs.Invalid, format, args...), "%s", next)}
}

// refused is an error found before anything was started.
type refused struct{ error }

func (r refused) Unwrap() error { return r.error }

func exitCode(err error) int {
	var invalid config.ValidationErrors
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, new(usage)), errors.As(err, &invalid):
		return exitUsage
	case errors.Is(err, control.ErrNotRunning):
		return exitNotRunning
	case errors.Is(err, errs.RolledBack):
		return exitNotMember
	case errors.Is(err, errs.Corrupt):
		return exitCorrupt
	case errors.As(err, new(datadir.NotMemberError)), errors.As(err, new(client.RevokedError)):
		return exitNotMember
	case errors.As(err, new(refused)):
		return exitRefused
	case errors.Is(err, context.Canceled):
		return exitInterrupted
	}
	return exitFailed
}

const rootHelp = `dfs is a replicated, versioned filesystem. Every machine mounts the same files, each file is stored
on several machines, and every past moment is readable under a name like @t=-10m.

Try it on one machine:

  dfs dev start /tmp/dfs            # three nodes, mounted at /tmp/dfs/mnt1 to mnt3
  echo hello > /tmp/dfs/mnt1/file
  cat /tmp/dfs/mnt2/file            # the same file
  cat /tmp/dfs/mnt3/@t=-1m/file     # a minute ago: not there yet
  dfs dev stop /tmp/dfs

` + exitCodeHelp

func newRoot(e *env) *cobra.Command {
	root := &cobra.Command{
		Use:               "dfs",
		Short:             "A replicated, versioned filesystem",
		Long:              rootHelp,
		Args:              cobra.ArbitraryArgs,
		RunE:              runGroup,
		SilenceErrors:     true,
		SilenceUsage:      true,
		DisableAutoGenTag: true,
		Version:           versionLine(),
	}
	root.SetVersionTemplate("{{.Version}}")
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return usage{hint.Add(errs.Wrap(errs.Invalid, err, "%s", cmd.CommandPath()), "%s --help", cmd.CommandPath())}
	})
	root.SetHelpCommand(newHelp())
	simplifyUsage(root)
	root.AddCommand(newUp(e), newInit(e), newJoin(e), newToken(e), newNode(e), newDev(e), newStatus(e), newRetention(e),
		newReplicas(e), newDisk(e), newClock(e),
		newQuota(e), newCheck(e), newScrub(e), newWatch(e), newDump(e), newVersion(e), newManual())
	root.AddCommand(newLog(e), newDiff(e), newRestore(e), newPurge(e), newBisect(e))
	root.AddCommand(newMount(e), newClient(e), newKeys(e), newUpgrade(e), newReplicate(e), newUI(e))
	root.AddCommand(newSnapshot(e), newDu(e), newLost(e), newBackup(e), newDebug(e))
	return root
}

// newHelp returns "dfs help COMMAND", an alias of "dfs COMMAND --help".
func newHelp() *cobra.Command {
	return &cobra.Command{
		Use:    "help [COMMAND]",
		Short:  "Show the help of a command",
		Hidden: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			about, rest, err := cmd.Root().Find(args)
			if err != nil || len(rest) > 0 {
				return runGroup(about, rest)
			}
			about.InitDefaultHelpFlag()
			return about.Help()
		},
	}
}

// simplifyUsage applies hideBoolValues to the usage text of all commands.
func simplifyUsage(root *cobra.Command) {
	write := root.UsageFunc()
	root.SetUsageFunc(func(cmd *cobra.Command) error {
		out := cmd.OutOrStderr()
		var text bytes.Buffer
		cmd.SetOut(&text)
		defer cmd.SetOut(out)
		if err := write(cmd); err != nil {
			return err
		}
		_, err := io.WriteString(out, hideBoolValues(text.String()))
		return err
	})
}

// hideBoolValues rewrites pflag's --json[=true|false] as --json.
func hideBoolValues(usages string) string {
	const noise = "[=true|false]"
	lines := strings.SplitAfter(usages, "\n")
	for i, line := range lines {
		if name, usage, found := strings.Cut(line, noise); found { // pad to keep the columns aligned
			lines[i] = name + strings.Repeat(" ", len(noise)) + usage
		}
	}
	return strings.Join(lines, "")
}

// runGroup runs a command that only has subcommands. It prints the help or suggests a subcommand.
func runGroup(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return cmd.Help()
	}
	hint := cmd.CommandPath() + " --help"
	if cmd.SuggestionsMinimumDistance <= 0 {
		cmd.SuggestionsMinimumDistance = 2
	}
	if near := cmd.SuggestionsFor(args[0]); len(near) > 0 {
		begun := slices.IndexFunc(near, func(name string) bool { return strings.HasPrefix(name, args[0]) })
		hint = "did you mean: " + cmd.CommandPath() + " " + near[max(0, begun)]
	}
	if args[0] == "unmount" || args[0] == "umount" { // the closest command does the opposite
		hint = "umount MOUNTPOINT"
	}
	return usageError(hint, "%s has no command %q", cmd.CommandPath(), args[0])
}

// needArgs requires exactly one argument for each name.
func needArgs(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		hint := cmd.CommandPath() + " --help"
		if len(args) < len(names) {
			if example := firstExample(cmd); example != "" {
				hint = "for example: " + example
			}
			return usageError(hint, "%s needs %s", cmd.CommandPath(), strings.Join(names[len(args):], " and "))
		}
		if len(args) > len(names) {
			return usageError(hint, "%s does not take %q", cmd.CommandPath(), args[len(names)])
		}
		return nil
	}
}

// firstExample returns the first command of the examples.
func firstExample(cmd *cobra.Command) string {
	line, _, _ := strings.Cut(strings.TrimSpace(cmd.Example), "\n")
	line, _, _ = strings.Cut(line, "  #")
	return strings.TrimSpace(line)
}
