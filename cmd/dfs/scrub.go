package main

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"dfs/internal/api/control"
	"dfs/internal/cli/scrub"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

func newScrub(e *env) *cobra.Command {
	var data string
	var fast bool
	cmd := &cobra.Command{
		Use:   "scrub",
		Short: "Verify and repair the data of a running node",
		Long: `Read the logs, indexes, checkpoints and state files of all replicas on a running node, verify them, and
repair what is damaged or missing from other replicas. If that takes a new copy of a whole replica, the command
waits for it; the node serves meanwhile. Damage that cannot be repaired is reported with its file;
the exit code is then 5.

Then compare the log and the state of each of these groups with those of its other replicas. A
replica that differs from the majority stops serving and is rebuilt; the exit code is 5 then too.
The replicas also compare themselves in the background.

Every node also scrubs by itself, once a week (scrub_every). While the node is being written to, either
kind of scrub works only a fortieth of the time, unless you pass --fast. The command can be interrupted at
any time. A rebuild then continues.`,
		Example: `  dfs scrub
  dfs scrub --data /var/lib/dfs`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			err := e.scrub(cmd.Context(), data, fast)
			if err != nil && errs.KindOf(err) != errs.Corrupt {
				return err
			}
			return cmp.Or(err, e.compare(cmd.Context(), data))
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	cmd.Flags().BoolVar(&fast, "fast", false, "do not give way to writers")
	return cmd
}

func (e *env) scrub(ctx context.Context, data string, fast bool) (err error) {
	if data == "" { // once, because the mount is gone while the node restarts
		if data, err = await(ctx, e, guessNode("."), defaultNode); err != nil {
			return err
		}
	}
	bar := e.newProgress(inBytes, false)
	bar.set("verifying", 0, 0)
	result, err := scrub.Run(ctx, scrub.Config{
		Fast: fast,
		Ask: func(req control.ScrubRequest) (*control.Scrub, error) {
			return askNode(ctx, e, data, control.ScrubReplica, req)
		},
		Progress: bar.set,
		Stalled: func(g ids.Group, reason string) {
			e.explained.Do(func() { e.say("waiting: the replica of group %d makes no progress: %s", g, reason) })
		},
	})
	bar.clear()
	if err != nil {
		return err
	}
	e.print("%d records verified, %d repaired\n", result.Records, result.Repaired)
	for _, line := range result.Findings {
		e.print("%s\n", line)
	}
	return result.Damage
}
