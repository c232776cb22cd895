package main

import (
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"slices"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"

	"github.com/spf13/cobra"
)

func newStatus(e *env) *cobra.Command {
	var data string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the status of a node",
		Long: `Show a running node's log and view, the zone, free space and lag of every node, the replicas and
shards of each group, the progress of rebalancing, and the replicated services and objects.

Without --data, show every node mounted on this machine. With --json, print one object per node.`,
		Example: `  dfs status
  dfs status --data /var/lib/dfs
  dfs status --json | jq .subgroups[].persisted`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			nodes := []string{data}
			if data == "" {
				var err error
				if nodes, err = mountedNodes(); err != nil {
					return err
				}
			}
			return e.status(cmd.Context(), nodes, asJSON)
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// mountedNodes returns the data directories of all local dfs mounts, taken from their mount
// sources.
func mountedNodes() ([]string, error) {
	mounts, err := mountpoint.List()
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "list the mounts")
	}
	var found []string
	for _, m := range mounts {
		if m.Type == mountpoint.Type && filepath.IsAbs(m.Source) && !slices.Contains(found, m.Source) {
			found = append(found, m.Source)
		}
	}
	if len(found) == 0 {
		return nil, hint.Add(errNotMounted{}, "start one with dfs node --data DIR or dfs up MOUNT; "+
			"name one that has no mount with --data")
	}
	return found, nil
}

// errNotMounted says that there is no node to ask.
type errNotMounted struct{}

func (errNotMounted) Error() string { return "no dfs is mounted on this machine" }
func (errNotMounted) Unwrap() error { return control.ErrNotRunning }

func (e *env) status(ctx context.Context, nodes []string, asJSON bool) error {
	var all []error
	for i, data := range nodes {
		st, err := control.GetStatus(ctx, data)
		if err != nil {
			all = append(all, err)
			continue
		}
		switch {
		case asJSON:
			enc := json.NewEncoder(e.stdout)
			enc.SetIndent("", "  ")
			if err := enc.Encode(st); err != nil {
				return err
			}
		default:
			if i > 0 {
				e.print("\n")
			}
			if st.Client != nil {
				e.print("%s", describe.ClientStatus(st))
				continue
			}
			e.print("%s", describe.Status(st))
			if len(st.Clients) > 0 {
				e.print("\n")
				all = append(all, describe.WriteClients(e.stdout, st.Clients))
			}
		}
	}
	return errors.Join(all...)
}
