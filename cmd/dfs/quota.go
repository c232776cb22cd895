package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

	"github.com/spf13/cobra"
)

func newQuota(e *env) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "quota [DIR]",
		Short: "Show or change directory quotas",
		Long: `Show the limits and usage of the quotas at, below and above DIR. The default is the mount
that contains the working directory, or else the only one on this machine. Users see the quotas of
the directories that are open to them. Only root and the user that runs the node change quotas.

A file counts for the quota of every directory above it. Bytes are current file sizes without holes;
history has its own budget, which dfs retention shows. Names, symlinks and extended attributes may
take as many bytes again. Exceeding a limit fails with "disk quota exceeded" on every node. df shows
the smallest quota above the directory that it is given.

Files cannot be renamed or linked across quota boundaries; mv copies them instead.`,
		Example: `  dfs quota /mnt/dfs
  dfs quota set /mnt/dfs/home/ann --size 10GiB --files 100000
  dfs quota remove /mnt/dfs/home/ann`,
		Args:              optionalArgs("a directory"),
		ValidArgsFunction: completeOneDir,
		RunE: func(cmd *cobra.Command, args []string) error {
			t, err := e.dirOrMount(cmd.Context(), args)
			if err != nil {
				return err
			}
			all, err := e.quotas(cmd.Context(), t)
			switch {
			case err != nil:
				return err
			case asJSON:
				return e.printJSON(all)
			case len(all) == 0:
				e.say("no directory has a quota; see: dfs quota set --help")
			default:
				e.print("%s", quotasText(all))
			}
			return nil
		},
	}
	cmd.PersistentFlags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.AddCommand(newQuotaSet(e, &asJSON), newQuotaRemove(e, &asJSON))
	return cmd
}

// quotas is history.Quotas with absolute paths.
func (e *env) quotas(ctx context.Context, t mountcall.Target) ([]history.Quota, error) {
	all, err := await(ctx, e, t.Mount.Source, func() ([]history.Quota, error) { return history.Quotas(ctx, t) })
	for i, q := range all {
		all[i].Path = placeIn(t.Mount, q.Path)
	}
	return all, err
}

// setQuota changes the quota of a directory, which it returns. done is false after a dry run or an error.
func (e *env) setQuota(
	ctx context.Context, dir string, change mountcall.SetQuotaRequest, flags discardFlags, asJSON bool,
) (t mountcall.Target, done bool, err error) {
	if t, err = e.dirOrMount(ctx, []string{dir}); err != nil {
		return t, false, err
	}
	effect, err := e.propose(ctx, flags, func(consent control.Consent) (control.Decision, string, error) {
		change.Consent = consent
		reply, err := await(ctx, e, t.Mount.Source, func() (mountcall.SetQuotaReply, error) {
			return history.SetQuota(ctx, t, change)
		})
		if ctx.Err() != nil && !consent.DryRun {
			err = hint.Add(ctx.Err(), "the request was already sent, and may still take effect once there is a quorum")
		} else if errs.KindOf(err) == errs.Invalid {
			err = usageError("dfs quota remove "+hint.Quote(dir), "that is no limit")
		}
		return reply.Decision, budgetLossText(describe.Path(t.Abs()), reply.BudgetLoss), err
	})
	if err == nil && flags.dryRun {
		return t, false, e.printDryRun(effect, asJSON)
	}
	return t, err == nil, err
}

func newQuotaSet(e *env, asJSON *bool) *cobra.Command {
	var size bytesFlag
	var files uint64
	var budget budgetFlag
	var discard discardFlags
	cmd := &cobra.Command{
		Use:   "set DIR",
		Short: "Set the quota of a directory",
		Long: `Limit the bytes or the number of files in a directory tree. Limits that are not given stay
unchanged. Existing files are counted, and are kept even if they exceed the limit. This takes root,
and a writable mount of the whole filesystem. The command asks first if the history of DIR exceeds its
new budget.`,
		Example: `  dfs quota set /mnt/dfs/home/ann --size 10GiB --files 100000
  dfs quota set /mnt/dfs/home/ann --files 0      # as many as there is room for
  dfs quota set /mnt/dfs/db --history 50GiB`,
		Args:              needArgs("a directory"),
		ValidArgsFunction: completeOneDir,
		RunE: func(cmd *cobra.Command, args []string) error {
			change := mountcall.SetQuotaRequest{
				Bytes:   ifGiven(cmd, "size", uint64(size)),
				Files:   ifGiven(cmd, "files", files),
				History: ifGiven(cmd, "history", uint64(budget)),
			}
			if change == (mountcall.SetQuotaRequest{}) {
				return usageError("for example: "+firstExample(cmd), "dfs quota set needs --size, --files or --history")
			}
			t, done, err := e.setQuota(cmd.Context(), args[0], change, discard, *asJSON)
			if !done {
				return err
			}
			return e.awaitCount(cmd.Context(), t, *asJSON)
		},
	}
	cmd.Flags().Var(&size, "size", "bytes in files, such as 10GiB; 0 for no limit")
	cmd.Flags().Uint64Var(&files, "files", 0, "files and directories, DIR included; 0 for no limit")
	cmd.Flags().Var(&budget, "history", "budget for old versions: a size, unlimited, or default (4 times --size)")
	discard.addTo(cmd)
	return cmd
}

// ifGiven returns a pointer to the value of a flag, or nil if the command line does not have the flag.
func ifGiven[T any](cmd *cobra.Command, flag string, value T) *T {
	if cmd.Flags().Changed(flag) {
		return &value
	}
	return nil
}

func newQuotaRemove(e *env, asJSON *bool) *cobra.Command {
	var discard discardFlags
	cmd := &cobra.Command{
		Use:               "remove DIR",
		Short:             "Remove the quota of a directory",
		Example:           "  dfs quota remove /mnt/dfs/home/ann",
		Args:              needArgs("a directory"),
		ValidArgsFunction: completeOneDir,
		RunE: func(cmd *cobra.Command, args []string) error {
			t, done, err := e.setQuota(cmd.Context(), args[0], mountcall.SetQuotaRequest{Remove: true}, discard, *asJSON)
			if !done {
				return err
			}
			if *asJSON {
				return e.printJSON(map[string]string{"removed": t.Abs()})
			}
			e.say("removed the quota of %s", describe.Path(args[0]))
			return nil
		},
	}
	discard.addTo(cmd)
	return cmd
}

// awaitCount waits until the existing files are charged to a directory's quota, then prints its usage.
func (e *env) awaitCount(ctx context.Context, t mountcall.Target, asJSON bool) error {
	for ctx.Err() == nil {
		all, err := e.quotas(ctx, t)
		all = slices.DeleteFunc(all, func(q history.Quota) bool { return q.Path != t.Abs() })
		switch {
		case ctx.Err() != nil:
		case err != nil:
			return err
		case len(all) == 0:
			return errs.New(errs.NotFound, "the quota was removed meanwhile")
		case all[0].Counting:
			time.Sleep(100 * time.Millisecond)
		case asJSON:
			return e.printJSON(all[0])
		default:
			e.print("%s", quotasText(all))
			return nil
		}
	}
	e.say("the limit is set; existing files are still being counted")
	return nil
}

// quotasText formats quotas as a table.
func quotasText(all []history.Quota) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "BYTES\tLIMIT\tFILES\tLIMIT\tDIRECTORY")
	for _, q := range all {
		bytes := "-"
		files := "-"
		if q.BytesLimit > 0 {
			bytes = describe.Bytes(int64(q.BytesLimit))
		}
		if q.FilesLimit > 0 {
			files = fmt.Sprint(q.FilesLimit)
		}
		path := describe.Path(q.Path)
		if q.Counting {
			path += " (still being counted)"
		}
		if q.Partial {
			path += " (without the bytes in a group that is down)"
		}
		if q.Metadata > q.MetadataLimit/2 {
			path += fmt.Sprintf(" (metadata: %s of %s)", describe.Bytes(int64(q.Metadata)),
				describe.Bytes(int64(q.MetadataLimit)))
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\n", describe.Bytes(int64(q.Bytes)), bytes, q.Files, files, path)
	}
	w.Flush()
	return b.String()
}

// bytesFlag is a flag such as 10GiB.
type bytesFlag config.Size

// Set implements pflag.Value.
func (b *bytesFlag) Set(text string) error { return (*config.Size)(b).UnmarshalText([]byte(text)) }

// String implements pflag.Value. Zero is empty, so the help shows no default.
func (b *bytesFlag) String() string {
	if *b == 0 {
		return ""
	}
	return config.Size(*b).String()
}

// Type implements pflag.Value.
func (b *bytesFlag) Type() string { return "size" }
