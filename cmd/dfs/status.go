package main

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/systemd"
	"dfs/internal/rpc"

	"github.com/spf13/cobra"
)

func newStatus(e *env) *cobra.Command {
	var data string
	var asJSON, details bool
	cmd := &cobra.Command{
		Use:   "status [PATH]",
		Short: "Show whether the cluster is healthy",
		Long: `Show the health of the cluster, its nodes and its groups. The first line has the verdict, since when
it holds and why, and the exit code says the same:

  0  ok
  7  degraded     all files can be reached, but something needs attention
  8  unavailable  calls on some or all files wait
  4  unavailable  the node or client that was asked is not running

Any user can ask through a mount. PATH names one; the default is every mount on this machine, or else
the node of dfs.service. Root and the owner of the data directory also see the process, the clients,
and the replicated services and objects. With --json, print one object for each.`,
		Example: `  dfs status
  dfs status -v --data /var/lib/dfs
  dfs status --json /mnt/dfs | jq .health.problems`,
		Args: func(cmd *cobra.Command, args []string) error {
			if data != "" || len(args) == 0 {
				return needArgs()(cmd, args)
			}
			return needArgs("a path")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			sources, err := statusSources(data, args)
			if err != nil {
				return err
			}
			var failures []error
			worst := verdictError(control.OK)
			for i, source := range sources {
				if i > 0 && !asJSON {
					e.print("\n")
				}
				verdict, err := e.status(cmd.Context(), source, asJSON, details)
				failures = append(failures, err)
				if verdictError(verdict).code() > worst.code() {
					worst = verdictError(verdict)
				}
			}
			if err := errors.Join(failures...); err != nil || worst.code() == exitOK {
				return err
			}
			return worst
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node or client")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().BoolVarP(&details, "verbose", "v", false,
		"show all problems, nodes, groups and clients, and the node's details")
	return cmd
}

// A verdictError sets the exit code of dfs status, which has printed the reason already.
type verdictError control.Verdict

func (v verdictError) Error() string { return "the cluster is " + string(v) }

func (v verdictError) code() int {
	switch control.Verdict(v) {
	case control.Degraded:
		return exitDegraded
	case control.Unavailable:
		return exitUnavailable
	}
	return exitOK
}

// statusSources returns whom dfs status asks. Dir is empty for a node or client without a known mount. It reads
// only the mount table, because a call on the mount could block.
func statusSources(data string, args []string) (sources []mountcall.Mount, _ error) {
	if len(args) > 0 {
		m := guessMount(args[0])
		if m.Type != mountpoint.Type {
			return nil, usageError("name a mount point, or a data directory with --data",
				"%s is not in a dfs mount", args[0])
		}
		return []mountcall.Mount{{Dir: m.Path, Source: m.Source}}, nil
	}
	nodes := []string{data}
	if data == "" {
		var err error
		if nodes, err = mountedNodes(); err != nil {
			return nil, err
		}
	}
	mounts, _ := mountpoint.List()
	for _, node := range nodes {
		source := mountcall.Mount{Source: node}
		path, _ := filepath.Abs(node)
		if i := slices.IndexFunc(mounts, func(m mountpoint.Mount) bool {
			return m.Type == mountpoint.Type && m.Source == path
		}); i >= 0 {
			source.Dir = mounts[i].Path
		}
		sources = append(sources, source)
	}
	return sources, nil
}

// mountedNodes returns the data directories of all local dfs mounts, taken from their mount sources.
// Without any, it returns that of the system's service, which may be stopped or have no mount.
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
	if len(found) > 0 {
		return found, nil
	}
	data := systemd.Local.Data()
	if _, err := os.Stat(filepath.Join(data, control.LockName)); err == nil || os.IsPermission(err) {
		return []string{data}, nil
	}
	return nil, hint.Add(errNotMounted{}, "name a node that is stopped or has no mount with --data; "+
		"to create a filesystem, see dfs up --help")
}

// errNotMounted says that there is no node to ask.
type errNotMounted struct{}

func (errNotMounted) Error() string { return "no dfs is mounted on this machine" }
func (errNotMounted) Unwrap() error { return control.ErrNotRunning }

// status prints the status of one node or client, and returns its verdict. One that does not answer
// is unavailable.
func (e *env) status(ctx context.Context, source mountcall.Mount, asJSON, details bool) (control.Verdict, error) {
	st, err := control.GetStatus(ctx, source.Source)
	if err == nil && st.Build == (dataformat.Build{}) {
		st.Health = health.WithUnreleased(st)
	}
	var shown any = st
	if errors.Is(err, errs.RolledBack) {
		st = &control.Status{Health: health.Halted(err.Error(), hint.Of(err))}
		shown = map[string]any{"health": st.Health, "data": source.Source}
		err = nil
	}
	// In a container, the data directory is missing or another one.
	if kind := errs.KindOf(err); source.Dir != "" && (kind == errs.AccessDenied || kind == errs.NotFound ||
		errors.Is(err, control.ErrNotRunning)) {
		if overview, failure := askMount(ctx, source); failure == nil {
			st = overview.Status()
			shown = overview
			err = nil
		} else if !errors.Is(err, control.ErrNotRunning) {
			err = failure
		}
	}
	if err != nil && (ctx.Err() != nil || errs.KindOf(err) != errs.Unavailable) {
		return "", err
	}
	if err != nil {
		st = &control.Status{Health: health.Silent(err.Error(), cmp.Or(hint.Of(err), "ask another node"))}
		shown = map[string]any{"health": st.Health, "data": source.Source}
		if !errors.Is(err, control.ErrNotRunning) { // that one has an exit code of its own
			err = nil
		}
	}
	if asJSON {
		return st.Health.Verdict, cmp.Or(e.printJSON(shown), err)
	}
	e.print("%s", describe.Status(st, details))
	return st.Health.Verdict, err
}

// askMount returns the overview of a mount. It fails with errs.Unavailable if the mount is dead or silent.
func askMount(ctx context.Context, m mountcall.Mount) (*control.Overview, error) {
	for range 2 { // a call that began before the mount noticed an outage waits for its end
		limited, cancel := context.WithTimeout(ctx, control.Timeout)
		overview, err := abandon(limited, func() (*control.Overview, error) {
			return mountcall.Overview.Do(limited, m, rpc.None{})
		})
		late := err != nil && limited.Err() != nil
		cancel()
		if !late || ctx.Err() != nil {
			return overview, err
		}
	}
	return nil, hint.Add(errs.New(errs.Unavailable, "the mount at %s does not answer", m.Dir),
		"its process may be stopped or waiting; run dfs status as root")
}
