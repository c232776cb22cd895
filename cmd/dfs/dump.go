package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/versionlog"

	"github.com/spf13/cobra"
)

func newDump(e *env) *cobra.Command {
	dump := &cobra.Command{
		Use:     "dump",
		Short:   "Print the stored data of a stopped node",
		Long:    "Print the structures in the data directory of a stopped node.",
		Example: "  dfs dump log --data /var/lib/dfs",
		RunE:    runGroup,
	}
	dump.AddCommand(newDumpLog(e))
	return dump
}

// errCountReached stops the scan after --count records.
var errCountReached = errors.New("enough")

func newDumpLog(e *env) *cobra.Command {
	var data string
	var asJSON bool
	var from uint64
	var count int
	var group uint16
	cmd := &cobra.Command{
		Use:   "log --data DIR",
		Short: "Print the log",
		Long: `Print the log, one record per line: LSN, version, timestamp, origin (node.incarnation.counter),
subgroup, data size and operation. With --json, print one object per line.

Each group has its own log. Group 1 holds all files until the cluster has more nodes than replicas.`,
		Example: `  dfs dump log --data /var/lib/dfs
  dfs dump log --data /var/lib/dfs --json | jq -c 'select(.origin == 2)'`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if data == "" {
				return usageError("for example: "+firstExample(cmd), "dfs dump log needs --data DIR")
			}
			i, err := datadir.InspectGroup(data, ids.Group(group), false)
			if err != nil {
				return err
			}
			out := bufio.NewWriter(e.stdout)
			show := showText
			if asJSON {
				show = showJSON
			}
			err = i.Entries(versionlog.LSN(from), func(entry datadir.Entry) error {
				if cmd.Context().Err() != nil {
					return cmd.Context().Err()
				}
				count--
				if count < 0 {
					return errCountReached
				}
				return show(out, entry)
			})
			if errors.Is(err, errCountReached) {
				err = nil
			}
			return errors.Join(err, out.Flush(), i.Close())
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print one JSON object per line")
	cmd.Flags().Uint16Var(&group, "group", 1, "ID of the group; 0 is the root group, which holds no files")
	cmd.Flags().Uint64Var(&from, "from", 0, "LSN of the first record to print")
	cmd.Flags().IntVar(&count, "count", 1<<62, "how many records to print")
	cmd.Flags().Lookup("count").DefValue = "all"
	return cmd
}

func showJSON(w io.Writer, entry datadir.Entry) error { return json.NewEncoder(w).Encode(entry) }

func showText(w io.Writer, entry datadir.Entry) error {
	if entry.Version == "" {
		_, err := fmt.Fprintf(w, "%d %s\n", entry.LSN, entry.Kind)
		return err
	}
	_, err := fmt.Fprintf(w, "%d %s %v %d.%d.%d %s, %d bytes: %s\n", entry.LSN, entry.Version, entry.Time,
		entry.Origin, entry.Incarnation, entry.Counter, entry.Subgroup, entry.Data, entry.Operation)
	return err
}
