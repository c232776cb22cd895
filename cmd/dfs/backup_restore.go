package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hlc"
)

func newBackupRestore(e *env) *cobra.Command {
	var f archiveFlags
	var at string
	cmd := &cobra.Command{
		Use:   "restore TARGET",
		Short: "Bring a backup into a new, empty cluster",
		Long: `Fill a new cluster of any size with the backup at TARGET: all files with their history, snapshots,
quotas and retention, and the replicated objects and servers. Run it on one of the nodes. The cluster must
never have had a file, and must have as many shards as the old one.

The mounts wait until the restore has finished. If it is interrupted, run it again. The command needs
space in $TMPDIR for the backup's metadata, about 1 KiB for each file.

If an object is damaged, the command restores all the rest, names the object and the files that it has
cost, and exits with 5. Reading those files fails; dfs lost lists them.`,
		Example: `  dfs backup restore s3://bucket/prefix --identity key.txt
  dfs backup restore s3://bucket/prefix --identity key.txt --at 2026-11-22T10:42`,
		Args: needArgs("a target"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			r, err := e.openBackup(cmd, args, f)
			if err != nil {
				return err
			}
			defer r.bar.clear()
			st, err := e.askStatus(cmd.Context(), f.data)
			if err != nil {
				return err
			}
			// Reading the metadata takes a while, so the usual reasons for a refusal come first.
			to := restoreNode(st.Data)
			if _, err := to.Check(cmd.Context(), 0); err != nil {
				return err
			}
			im, err := e.loadBackup(cmd, r, at)
			if err != nil {
				return err
			}
			defer func() { err = errors.Join(err, im.Close()) }()
			result, err := im.Restore(cmd.Context(), to)
			if r.bar.clear(); err != nil {
				return err
			}
			return e.reportBackupResult(im, result, "restored", f.asJSON, "reading them fails; see: dfs lost")
		},
	}
	f.addTo(cmd)
	f.addData(cmd)
	f.addIdentity(cmd)
	f.addFilters(cmd)
	cmd.Flags().StringVar(&at, "at", "", backupAtUsage)
	return cmd
}

// restoreNode is the archive.Cluster behind the node of a data directory.
type restoreNode string

func (n restoreNode) Check(ctx context.Context, shards int) (hlc.Timestamp, error) {
	return control.CheckRestore.Call(ctx, string(n), shards)
}

func (n restoreNode) Begin(ctx context.Context, shards int) (control.RestorePlan, error) {
	return control.BeginRestore.Call(ctx, string(n), shards)
}

func (n restoreNode) Import(ctx context.Context, req control.ImportRequest) error {
	_, err := control.Import.Call(ctx, string(n), req)
	return err
}

func (n restoreNode) Finish(ctx context.Context, req control.FinishRestoreRequest) error {
	_, err := control.FinishRestore.Call(ctx, string(n), req)
	return err
}
