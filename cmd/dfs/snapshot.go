package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"

	"github.com/spf13/cobra"
)

func newSnapshot(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "snapshot",
		Short: "Create, list and delete snapshots",
		Long: `A snapshot is a named moment of a directory and everything below it, retained until it is deleted.
Read it as DIR/@snapshots/NAME, or as @t=NAME anywhere in that tree, or pass NAME to any command that
takes a time. What it holds counts against the history budget of the directory's quota. A directory
cannot be removed while it has snapshots.

Without DIR, the commands mean the root of the mount, whatever the working directory.`,
		Example: `  dfs snapshot create before-upgrade /mnt/dfs
  dfs snapshot create draft .
  dfs snapshot list --recursive /mnt/dfs
  dfs snapshot delete before-upgrade /mnt/dfs`,
		Args: cobra.ArbitraryArgs,
		RunE: runGroup,
	}
	asJSON := cmd.PersistentFlags().Bool("json", false, "print JSON")
	cmd.AddCommand(newSnapshotCreate(e, asJSON), newSnapshotList(e, asJSON), newSnapshotDelete(e, asJSON))
	return cmd
}

// splitSnapshotArgs separates a name from a path. The path may come first if it cannot be a name.
func splitSnapshotArgs(args []string) (name, path []string) {
	if len(args) == 0 {
		return nil, nil
	}
	isPath := func(arg string) bool { return arg == "." || arg == ".." || strings.Contains(arg, "/") }
	if isPath(args[0]) && (len(args) == 1 || !isPath(args[1])) {
		return slices.Clip(args[1:]), args[:1]
	}
	return args[:1:1], args[1:]
}

func newSnapshotCreate(e *env, asJSON *bool) *cobra.Command {
	return &cobra.Command{
		Use:   "create [NAME] [DIR]",
		Short: "Take a snapshot",
		Long: `Take a snapshot of a directory, and print its name. The default name has the date and time.
You must own the directory. Without DIR it is the root of the mount; for the root of the filesystem,
the right to write is enough. A name must not contain @ or look like a time.`,
		Example: `  dfs snapshot create before-upgrade /mnt/dfs
  name=$(dfs snapshot create /mnt/dfs)`,
		Args:              optionalArgs("a name", "a path"),
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs),
		RunE: func(cmd *cobra.Command, args []string) error {
			name, path := splitSnapshotArgs(args)
			name = append(name, time.Now().Format("snap-20060102-150405.000"))
			t, err := e.dirOrMount(cmd.Context(), path)
			if err != nil {
				return err
			}
			s, err := await(cmd.Context(), e, t.Mount.Source, func() (history.Snapshot, error) {
				return history.CreateSnapshot(t, name[0])
			})
			if err != nil {
				return err
			}
			if *asJSON {
				return e.printJSON(s)
			}
			e.print("%s\n", describe.Path(s.Name))
			return nil
		},
	}
}

func newSnapshotList(e *env, asJSON *bool) *cobra.Command {
	var opts history.SnapshotOptions
	cmd := &cobra.Command{
		Use:     "list [DIR]",
		Aliases: []string{"ls"},
		Short:   "List the snapshots of a directory",
		Long: `List the snapshots of a directory, oldest first. --sizes takes as long as dfs du, and adds these
columns, in bytes of one replica before compression:

  EXCLUSIVE  history that no other snapshot holds: deleting the snapshot frees it
  FREES NOW  the part of that which is freed at once; the retention policy keeps the rest a while

What several snapshots hold is in neither column until only one of them is left. dfs du shows it.`,
		Example:           "  dfs snapshot list .\n  dfs snapshot list --recursive --sizes /mnt/dfs",
		Args:              optionalArgs("a path"),
		ValidArgsFunction: completeOneDir,
		RunE: func(cmd *cobra.Command, args []string) error {
			t, err := e.dirOrMount(cmd.Context(), args)
			if err != nil {
				return err
			}
			all, err := await(cmd.Context(), e, t.Mount.Source, func() ([]history.Snapshot, error) {
				return history.Snapshots(cmd.Context(), t, opts)
			})
			switch {
			case err != nil:
				return err
			case *asJSON:
				return e.printJSON(all)
			case len(all) == 0:
				e.say("there are no snapshots of %s; see: dfs snapshot --help", describe.Path(t.Abs()))
			default:
				e.print("%s", snapshotsText(all, opts, time.Now()))
			}
			return nil
		},
	}
	cmd.Flags().BoolVarP(&opts.Below, "recursive", "r", false, "also list the snapshots of the directories below")
	cmd.Flags().BoolVarP(&opts.Sizes, "sizes", "s", false, "measure the space that deleting each would free")
	return cmd
}

func snapshotsText(all []history.Snapshot, opts history.SnapshotOptions, now time.Time) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "NAME\tCREATED\tAGE\tOWNER")
	if opts.Sizes {
		fmt.Fprint(w, "\tEXCLUSIVE\tFREES NOW")
	}
	if opts.Below {
		fmt.Fprint(w, "\tDIRECTORY")
	}
	for _, s := range all {
		fmt.Fprintf(w, "\n%s\t%s\t%s\t%s", describe.Path(s.Name), s.Time.Local().Format(time.RFC3339),
			ageText(now.Sub(s.Time)), describe.Owner(s.UID))
		if opts.Sizes {
			fmt.Fprintf(w, "\t%s\t%s", describe.Bytes(s.Exclusive), describe.Bytes(s.Frees))
		}
		if opts.Below {
			fmt.Fprintf(w, "\t%s", describe.Path(s.Dir))
		}
	}
	fmt.Fprintln(w)
	w.Flush()
	return b.String()
}

// ageText formats an age with at most two units.
func ageText(age time.Duration) string {
	unit := time.Second
	if age >= 24*time.Hour {
		unit = time.Hour
	} else if age >= time.Hour {
		unit = time.Minute
	}
	return hlc.FormatSpan(max(0, age).Truncate(unit))
}

// snapshotEffect describes the deletion of a snapshot.
func (e *env) snapshotEffect(ctx context.Context, t mountcall.Target, name string) (string, error) {
	all, err := await(ctx, e, t.Mount.Source, func() ([]history.Snapshot, error) {
		return history.Snapshots(ctx, t, history.SnapshotOptions{Sizes: true})
	})
	if err != nil {
		return "", err
	}
	i := slices.IndexFunc(all, func(s history.Snapshot) bool { return s.Name == name })
	if i < 0 {
		return "", hint.Add(errs.New(errs.NotFound, "there is no snapshot %s", describe.Path(name)),
			"dfs snapshot list %s", hint.Quote(t.Abs()))
	}
	return fmt.Sprintf("would delete snapshot %s of %s, and discard %s that no other snapshot shows, %s of it at once\n",
		describe.Path(name), all[i].Time.Local().Format(time.RFC3339), describe.Bytes(all[i].Exclusive),
		describe.Bytes(all[i].Frees)), nil
}

func newSnapshotDelete(e *env, asJSON *bool) *cobra.Command {
	var discard discardFlags
	cmd := &cobra.Command{
		Use:     "delete NAME [DIR]",
		Aliases: []string{"rm"},
		Short:   "Delete a snapshot",
		Long: `Delete a snapshot. Users can delete their own, and those of their directories that root has not
taken. Root can delete any, but on a confined client none that root took elsewhere. The moment stays
readable by its time for as long as the retention policy keeps it. The command asks first.`,
		Example: "  dfs snapshot delete before-upgrade /mnt/dfs",
		Args:    optionalArgs("a name", "a path"),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			name, path := splitSnapshotArgs(args)
			if len(name) > 0 {
				return completeOneDir(cmd, path, "")
			}
			t, err := e.dirOrMount(cmd.Context(), path)
			if err != nil {
				return nil, cobra.ShellCompDirectiveFilterDirs
			}
			return history.SnapshotNames(cmd.Context(), t, history.SnapshotOptions{}), cobra.ShellCompDirectiveNoFileComp
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			name, path := splitSnapshotArgs(args)
			if err := needArgs("the name of a snapshot")(cmd, name); err != nil {
				return err
			}
			t, err := e.dirOrMount(cmd.Context(), path)
			if err != nil {
				return err
			}
			effect := func() (string, error) { return e.snapshotEffect(cmd.Context(), t, name[0]) }
			if ok, err := e.approve(cmd.Context(), discard, *asJSON, effect); !ok {
				return err
			}
			_, err = await(cmd.Context(), e, t.Mount.Source, func() (none struct{}, _ error) {
				return none, history.DeleteSnapshot(t, name[0])
			})
			if err != nil {
				return err
			}
			if *asJSON {
				return e.printJSON(map[string]string{"deleted": name[0]})
			}
			e.say("deleted snapshot %s", describe.Path(name[0]))
			return nil
		},
	}
	discard.addTo(cmd)
	return cmd
}
