package main

import (
	"context"
	"errors"
	"runtime/debug"
	"time"

	"github.com/spf13/cobra"

	"dfs/internal/api/control"
	"dfs/internal/backup/archive"
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
	"dfs/shards/placement"
)

func newBackupRestore(e *env) *cobra.Command {
	var f archiveFlags
	var at string
	var cancel bool
	cmd := &cobra.Command{
		Use:   "restore TARGET",
		Short: "Bring a backup into a new, empty cluster",
		Long: `Fill a new cluster of any size with the backup at TARGET: all files with their history, snapshots,
quotas and retention, and the replicated objects and servers. Run it on one of the nodes. The cluster must
never have had a file, and must have as many shards as the old one.

The command spreads the shards over the disks by their sizes. If they do not fit, it changes nothing. It
needs space in $TMPDIR for the backup's metadata, about 1 KiB for each file.

The mounts wait until the restore has finished. If it is interrupted, run it again, or call it off with
--cancel. The cluster then serves an empty filesystem, and can take another restore.

If an object is damaged, the command restores all the rest, names the object and the files that it has
cost, and exits with 5. Reading those files fails; dfs lost lists them.`,
		Example: `  dfs backup restore s3://bucket/prefix --identity key.txt
  dfs backup restore s3://bucket/prefix --identity key.txt --at 2026-11-22T10:42
  dfs backup restore --cancel`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cancel { // it may have been appended to the command that failed
				return optionalArgs("a target")(cmd, args)
			}
			return needArgs("a target")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if cancel {
				return e.cancelRestore(cmd.Context(), f.data)
			}
			return e.restoreBackup(cmd, args, f, at)
		},
	}
	f.addTo(cmd)
	f.addData(cmd)
	f.addIdentity(cmd)
	f.addFilters(cmd)
	cmd.Flags().StringVar(&at, "at", "", backupAtUsage)
	cmd.Flags().BoolVar(&cancel, "cancel", false, "call off a restore that has not finished, and delete what it has copied")
	return cmd
}

func (e *env) restoreBackup(cmd *cobra.Command, args []string, f archiveFlags, at string) (err error) {
	ctx := cmd.Context()
	r, err := e.openBackup(cmd, args, f)
	if err != nil {
		return err
	}
	defer r.bar.clear()
	st, err := e.askStatus(ctx, f.data)
	if err != nil {
		return err
	}
	// Reading the metadata takes a while, so the usual reasons for a refusal come first.
	to := restoreNode(st.Data)
	if _, err := to.Check(ctx, 0); err != nil {
		return to.withState(ctx, err)
	}
	debug.SetGCPercent(300) // each pack passes through several buffers, and little else is in memory
	im, err := e.loadBackup(cmd, r, at)
	if err != nil {
		return to.withState(ctx, err)
	}
	defer func() { err = errors.Join(err, im.Close()) }()
	if err := im.CheckNotTorn(); err != nil && at == "" {
		return to.withState(ctx, err)
	}
	if err := checkRestorable(ctx, st.Data, im.Format); err != nil {
		return to.withState(ctx, err)
	}
	lag := r.findLag(ctx, im, at, "/")
	result, err := im.Restore(ctx, to)
	r.bar.clear()
	if err != nil {
		return to.withState(ctx, explainNoRoom(err, st.Restoring))
	}
	result.Later = lag
	return e.reportBackupResult(im, result, "restored", f.asJSON,
		"the cluster serves all other files, and reading these fails; see: dfs lost")
}

// checkRestorable fails unless a backup's format is active in the cluster of a node. Otherwise a node that is
// downgraded later would get rows that it does not understand.
func checkRestorable(ctx context.Context, data string, f dataformat.Format) error {
	u, err := control.DescribeUpgrade.Call(ctx, data, rpc.None{})
	if err == nil && u.Active < f {
		err = hint.Add(errs.New(errs.NotSupported, "the backup has data format %d, which is not active in this cluster", f),
			"upgrade all nodes, and run dfs upgrade finalize; see: dfs upgrade status")
	}
	return err
}

func (e *env) cancelRestore(ctx context.Context, data string) error {
	st, err := e.askStatus(ctx, data)
	if err != nil {
		return err
	}
	if _, err := control.CancelRestore.Call(ctx, st.Data, rpc.None{}); err != nil {
		return restoreNode(st.Data).withState(ctx, err)
	}
	e.say("called off the restore; the cluster serves a new, empty filesystem with the default retention")
	return nil
}

// explainNoRoom adds the sizes and a hint to an archive.NoRoomError, and returns any other error as it is.
func explainNoRoom(err error, restoring bool) error {
	var e *archive.NoRoomError
	if !errors.As(err, &e) {
		return err
	}
	disk := e.Best.Fullest
	err = errs.New(errs.NoSpace, "the backup does not fit: each copy takes %s, of which disk %d of node %d would get %s, "+
		"but that disk has room for %s", describe.Bytes(e.Total), disk.ID.Number, disk.ID.Node,
		describe.Bytes(e.Best.Needs), describe.Bytes(disk.Room))
	advice := "free some space, or add disks (dfs disk add) or nodes"
	if restoring { // the planner waits for the end of the restore
		advice += " after calling off the restore"
	}
	if e.LargestShard > disk.Room {
		advice += "; the largest shard needs " + describe.Bytes(e.LargestShard) + " on one disk"
	}
	return hint.Add(err, "%s", advice)
}

// phaseTimeout is how long a failed restore waits to learn whether the cluster serves.
const phaseTimeout = 5 * time.Second

// withState adds to the hint of an error whether the cluster serves. It asks the node, even if ctx has ended. The step
// that has failed does not tell: its request may have taken effect, or an earlier restore may be unfinished.
func (n restoreNode) withState(ctx context.Context, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), phaseTimeout)
	defer cancel()
	const choice = "run the restore again, or call it off with: dfs backup restore --cancel"
	var state string
	phase, unknown := control.RestorePhase.Call(ctx, string(n), rpc.None{})
	switch {
	case unknown != nil:
		state = "the node cannot tell whether the cluster serves; if dfs status shows an unfinished restore, " + choice
	case phase == "" && n.serves(ctx):
		state = "no restore is under way, and the cluster serves"
	case phase == "":
		state = "no restore is under way, but the cluster is unavailable; see: dfs status"
	case phase == placement.Sealing, phase == placement.Copying:
		state = "the cluster serves no files until you " + choice
	default:
		state = "the cluster serves no files yet, and will by itself once all its groups run; see: dfs status"
	}
	if first := hint.Of(err); first != "" {
		state = first + "; " + state
	}
	return hint.Add(err, "%s", state)
}

func (n restoreNode) serves(ctx context.Context) bool {
	st, err := control.GetStatus(ctx, string(n))
	return err == nil && st.Health.Verdict != control.Unavailable
}

// restoreNode is the archive.Cluster behind the node of a data directory.
type restoreNode string

func (n restoreNode) Check(ctx context.Context, shards int) (hlc.Timestamp, error) {
	return control.CheckRestore.Call(ctx, string(n), shards)
}

func (n restoreNode) Survey(ctx context.Context) (placement.Site, error) {
	return control.SurveyRestore.Call(ctx, string(n), rpc.None{})
}

func (n restoreNode) Begin(ctx context.Context, owner []ids.Group) (uint64, error) {
	return control.BeginRestore.Call(ctx, string(n), owner)
}

func (n restoreNode) Import(ctx context.Context, req control.ImportRequest) error {
	_, err := control.Import.Call(ctx, string(n), req)
	return err
}

func (n restoreNode) Finish(ctx context.Context, req control.FinishRestoreRequest) error {
	_, err := control.FinishRestore.Call(ctx, string(n), req)
	return err
}
