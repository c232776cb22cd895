package main

import (
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"

	"github.com/spf13/cobra"
)

func newCheck(e *env) *cobra.Command {
	var data string
	var logOnly bool
	cmd := &cobra.Command{
		Use:   "check --data DIR",
		Short: "Verify the data directory of a stopped node",
		Long: `Read the whole log of a stopped node and verify its checksums and the order of versions and
timestamps. Then bring the index up to date and check names, link counts, sizes and extents.
This is done for each group of which the node has a replica. The check also fails if a replica
that the node should have is missing, or is an old copy.

A torn tail left by a crash is truncated, as it would be at the next start. Corruption before the
tail is reported with file and offset and left in place; the exit code is then 5.`,
		Example: `  dfs check --data /var/lib/dfs
  dfs check --data /tmp/dfs/node1/data --log-only`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if data == "" {
				return usageError("for example: "+firstExample(cmd), "dfs check needs --data DIR")
			}
			return e.check(data, logOnly)
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory")
	cmd.Flags().BoolVar(&logOnly, "log-only", false, "skip the index")
	return cmd
}

func (e *env) check(data string, logOnly bool) error {
	if err := e.checkGroup(data, 0, logOnly); err != nil {
		return err
	}
	groups, err := datadir.Groups(data)
	for _, g := range groups {
		e.print("group %d:\n", g)
		if err := e.checkGroup(data, g, logOnly); err != nil {
			return err
		}
	}
	return err
}

func (e *env) checkGroup(data string, g ids.Group, logOnly bool) (err error) {
	i, err := datadir.InspectGroup(data, g, true)
	if errs.KindOf(err) == errs.Corrupt && hint.Of(err) == "" {
		return hint.Add(err, "start the node: it repairs the log from other replicas, or says what to do")
	}
	if err != nil {
		return err
	}
	defer func() {
		if closing := i.Close(); err == nil {
			err = closing
		}
	}()
	if id, cluster := i.Identity(); g == 0 {
		e.print("data of node %d of cluster %s\n", id, cluster)
	}
	var records, bytes int64
	var last datadir.Entry
	err = i.Entries(0, func(entry datadir.Entry) error {
		records++
		bytes += int64(entry.Data)
		if entry.Version != "" {
			last = entry
		}
		return nil
	})
	if err != nil {
		return err
	}
	size, segments := i.Size()
	e.print("log: %d records with %s of data, %s in %d segments: ok\n", records,
		describe.Bytes(bytes), describe.Bytes(size), segments)
	if last.Version != "" {
		e.print("log ends with version %s of %v\n", last.Version, last.Time)
	}
	if logOnly {
		return nil
	}
	problems := 0
	if err := i.CheckState(func(problem string) {
		problems++
		e.print("index: %s\n", problem)
	}); err != nil {
		return err
	}
	if problems > 0 {
		err := errs.New(errs.Corrupt, "found %d inconsistencies in the index of %s", problems, i.Path())
		return hint.Add(err, "start the node and run dfs scrub, which rebuilds it if it differs from other replicas; "+
			"without any, copy the files elsewhere; keep the index, because the log may not be enough to rebuild it")
	}
	e.print("index: ok\n")
	return nil
}
