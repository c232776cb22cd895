package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/rpc"
)

func newBackupExclude(e *env) *cobra.Command {
	return &cobra.Command{
		Use:   "exclude DIR",
		Short: "Leave a directory out of the backup",
		Long: `Stop uploading the contents of the files below DIR, such as scratch space or caches. A restore brings DIR
back empty. The setting stays with the directory when that is renamed, and ends when it is deleted. It
may precede dfs backup init. Only root may change it, and dfs backup status lists such directories.

A file that is moved, linked or copied to another place is in the backup from then on.`,
		Example:           "  dfs backup exclude /mnt/dfs/scratch",
		Args:              needArgs("a directory"),
		ValidArgsFunction: completeOneDir,
		RunE:              func(cmd *cobra.Command, args []string) error { return e.setExcluded(cmd.Context(), args[0], true) },
	}
}

func newBackupInclude(e *env) *cobra.Command {
	return &cobra.Command{
		Use:               "include DIR",
		Short:             "Back up an excluded directory again",
		Long:              "Undo dfs backup exclude. The next round uploads the files below DIR.",
		Example:           "  dfs backup include /mnt/dfs/scratch",
		Args:              needArgs("a directory"),
		ValidArgsFunction: completeOneDir,
		RunE:              func(cmd *cobra.Command, args []string) error { return e.setExcluded(cmd.Context(), args[0], false) },
	}
}

func (e *env) setExcluded(ctx context.Context, dir string, excluded bool) error {
	t, err := e.dirOrMount(ctx, []string{dir})
	if err != nil {
		return err
	}
	_, err = await(ctx, e, t.Mount.Source, func() (none rpc.None, _ error) {
		return none, history.SetExcluded(ctx, t, excluded)
	})
	switch {
	case err != nil:
		return err
	case excluded:
		e.say("the backup leaves out %s from now on", describe.Path(dir))
	default:
		e.say("the backup has %s from the next round on", describe.Path(dir))
	}
	return nil
}

// listExcluded returns the directories that the backup leaves out. It only warns if the namespace does not answer,
// because the rest of the backup's status matters most just then.
func (e *env) listExcluded(ctx context.Context, data string) []string {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	paths, err := askNode(ctx, e, data, control.ListExcluded, rpc.None{})
	if err != nil {
		e.say("warning: cannot list the directories that are left out: %v", err)
	}
	return paths
}
