package main

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/bundle"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

	"github.com/spf13/cobra"
)

func newDebug(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "debug",
		Short:   "Collect information for a bug report",
		Long:    "Collect information for a bug report.",
		Example: "  dfs debug bundle",
		Args:    cobra.ArbitraryArgs,
		RunE:    runGroup,
	}
	cmd.AddCommand(newDebugBundle(e))
	return cmd
}

func newDebugBundle(e *env) *cobra.Command {
	var data, output string
	var req control.DiagnosisRequest
	cmd := &cobra.Command{
		Use:   "bundle",
		Short: "Pack the status, logs and profiles of all nodes into one archive",
		Long: `Pack the version, settings, status, recent log, goroutines and profiles of every node into one archive,
and print its name. The archive has no keys, tokens or file contents. It does have the names of machines,
buckets and snapshots, and of some files.

Run it as root on any node. It needs no quorum, and that node need not run. If a node does not answer,
the command and the archive say so, and the command still succeeds. On a client, it collects only
that client's part.`,
		Example: `  dfs debug bundle
  dfs debug bundle --data /var/lib/dfs --output - >bundle.tar.gz`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if req.Profile < 0 || req.Profile > control.MaxProfile {
				return usageError("for example: --profile 5s", "--profile must be between 0s and %v", control.MaxProfile)
			}
			data = cmp.Or(data, guessNode(".")) // defaultNode would wait for a mount that hangs
			if data == "" {
				if data, err = onlyNode(); err != nil {
					return err
				}
			}
			b, err := bundle.Collect(cmd.Context(), data, req)
			if err != nil {
				return err
			}
			for _, line := range b.Missing {
				e.say("warning: missing: %s", line)
			}
			return e.writeBundle(b, output)
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node or client (default: the one mounted here)")
	cmd.Flags().StringVarP(&output, "output", "o", "",
		"new `file` for the archive, or - for standard output (default: one in the temporary directory)")
	cmd.Flags().DurationVar(&req.Profile, "profile", 5*time.Second, "how long to profile the processors; 0s for not at all")
	return cmd
}

// writeBundle writes the archive. By default it avoids the working directory, which may be in the mount that has the
// fault.
func (e *env) writeBundle(b *bundle.Bundle, path string) error {
	if path == "-" {
		return b.Write(e.stdout, versionLine())
	}
	path = cmp.Or(path, filepath.Join(os.TempDir(), b.Name()+".tar.gz"))
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return hint.Add(errs.Wrap(errs.IO, err, "create the archive"), "name another file with --output")
	}
	if err := errors.Join(b.Write(f, versionLine()), f.Close()); err != nil {
		return errs.Wrap(errs.IO, errors.Join(err, os.Remove(path)), "write the archive")
	}
	e.print("%s\n", path)
	return nil
}
