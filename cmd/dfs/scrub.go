package main

import (
	"cmp"
	"context"
	"fmt"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"

	"github.com/spf13/cobra"
)

func newScrub(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "scrub",
		Short: "Verify and repair the data of a running node",
		Long: `Read the logs of all groups on a running node, verify all checksums, and repair corrupt data from
other replicas. Data that cannot be repaired is reported with file and offset; the exit code is
then 5.

Then compare the log and the state of each of these groups with those of its other replicas. A
replica that differs from the majority stops serving and is rebuilt; the exit code is 5 then too.
The replicas also compare themselves in the background.

The scrub is not throttled, and can be interrupted at any time.`,
		Example: `  dfs scrub
  dfs scrub --data /var/lib/dfs`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			err := e.scrub(cmd.Context(), data)
			if err != nil && errs.KindOf(err) != errs.Corrupt {
				return err
			}
			return cmp.Or(err, e.compare(cmd.Context(), data))
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	return cmd
}

func (e *env) scrub(ctx context.Context, data string) error {
	var sum control.Scrub
	bar := e.newProgress(inBytes, false)
	defer bar.clear()
	bar.set("verifying", 0, 0)
	for !sum.Done {
		req := control.Request{Command: control.CommandScrub, Group: sum.Group, From: sum.Next}
		resp, err := e.askNode(ctx, data, req)
		if err != nil {
			return err
		}
		s := resp.Scrub
		if s == nil || !s.Done && s.Group <= sum.Group && s.Next <= sum.Next {
			return errs.New(errs.Invalid, "invalid response from the node")
		}
		sum.Group, sum.Next, sum.Done = s.Group, s.Next, s.Done
		sum.Records, sum.Bytes, sum.Repaired = sum.Records+s.Records, sum.Bytes+s.Bytes, sum.Repaired+s.Repaired
		sum.Damaged, sum.Lost = append(sum.Damaged, s.Damaged...), sum.Lost+s.Lost
		bar.set(fmt.Sprintf("verifying group %d", s.Group), int64(s.Next), int64(s.End))
	}
	bar.clear()
	e.print("%d records verified, %d repaired\n", sum.Records, sum.Repaired)
	if len(sum.Damaged) == 0 {
		return nil
	}
	for _, d := range sum.Damaged {
		e.print("damaged: %s\n", d)
	}
	if sum.Lost > 0 {
		err := errs.New(errs.Corrupt, "some corrupt data has no intact replica")
		return hint.Add(err, "start all nodes and try again; otherwise restore the files from history or a backup")
	}
	err := errs.New(errs.Corrupt, "the log has corruption that cannot be repaired in place")
	return hint.Add(err, "stop the node, remove segments and index from its data directory, and start it to resynchronize")
}
