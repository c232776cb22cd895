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
		Long: `A snapshot is a named moment of the whole filesystem that is retained until it is deleted. Read it
as DIR/@t=NAME, or pass NAME to any command that takes a time.

PATH is any path in the mount. It can be left out inside a mount, or if the machine has only one.`,
		Example: `  dfs snapshot create before-upgrade /mnt/dfs
  dfs snapshot list /mnt/dfs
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
		Use:   "create [NAME] [PATH]",
		Short: "Take a snapshot",
		Long: `Take a snapshot of the whole filesystem, and print its name. The default name has the date and time.
This needs the right to write to the root directory. A name must not contain @ or look like a time.`,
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
				return history.CreateSnapshot(t.Mount, name[0])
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
	return &cobra.Command{
		Use:     "list [PATH]",
		Aliases: []string{"ls"},
		Short:   "List the snapshots, and the space that deleting each would free",
		Long: `List the snapshots, oldest first. Sizes are bytes of one replica, before compression.

  EXCLUSIVE  history that no other snapshot holds: deleting the snapshot frees it
  FREES NOW  the part of that which is freed at once; the retention policy keeps the rest a while

What several snapshots hold is in neither column until only one of them is left. dfs du shows it.`,
		Example:           "  dfs snapshot list /mnt/dfs",
		Args:              optionalArgs("a path"),
		ValidArgsFunction: completeOneDir,
		RunE: func(cmd *cobra.Command, args []string) error {
			t, err := e.dirOrMount(cmd.Context(), args)
			if err != nil {
				return err
			}
			all, err := await(cmd.Context(), e, t.Mount.Source, func() ([]history.Snapshot, error) {
				return history.Snapshots(cmd.Context(), t.Mount)
			})
			switch {
			case err != nil:
				return err
			case *asJSON:
				return e.printJSON(all)
			case len(all) == 0:
				e.say("there are no snapshots; see: dfs snapshot create --help")
			default:
				e.print("%s", snapshotsText(all, time.Now()))
			}
			return nil
		},
	}
}

func snapshotsText(all []history.Snapshot, now time.Time) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tCREATED\tAGE\tOWNER\tEXCLUSIVE\tFREES NOW")
	for _, s := range all {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", describe.Path(s.Name), s.Time.Local().Format(time.RFC3339),
			ageText(now.Sub(s.Time)), describe.Owner(s.UID), describe.Bytes(s.Exclusive), describe.Bytes(s.Frees))
	}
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
func (e *env) snapshotEffect(ctx context.Context, m mountcall.Mount, name string) (string, error) {
	all, err := await(ctx, e, m.Source, func() ([]history.Snapshot, error) { return history.Snapshots(ctx, m) })
	if err != nil {
		return "", err
	}
	i := slices.IndexFunc(all, func(s history.Snapshot) bool { return s.Name == name })
	if i < 0 {
		return "", hint.Add(errs.New(errs.NotFound, "there is no snapshot %s", describe.Path(name)),
			"dfs snapshot list")
	}
	return fmt.Sprintf("would delete snapshot %s of %s, and discard %s that no other snapshot shows, %s of it at once\n",
		describe.Path(name), all[i].Time.Local().Format(time.RFC3339), describe.Bytes(all[i].Exclusive),
		describe.Bytes(all[i].Frees)), nil
}

func newSnapshotDelete(e *env, asJSON *bool) *cobra.Command {
	var discard discardFlags
	cmd := &cobra.Command{
		Use:     "delete NAME [PATH]",
		Aliases: []string{"rm"},
		Short:   "Delete a snapshot",
		Long: `Delete a snapshot. Users can delete only their own; root and the owner of the root directory can
delete any. Its moment stays readable by its time for as long as the retention policy keeps it.
The command asks first.`,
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
			return history.SnapshotNames(t.Mount), cobra.ShellCompDirectiveNoFileComp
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
			effect := func() (string, error) { return e.snapshotEffect(cmd.Context(), t.Mount, name[0]) }
			if ok, err := e.approve(cmd.Context(), discard, *asJSON, effect); !ok {
				return err
			}
			_, err = await(cmd.Context(), e, t.Mount.Source, func() (none struct{}, _ error) {
				return none, history.DeleteSnapshot(t.Mount, name[0])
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
