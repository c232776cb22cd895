package main

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"dfs/internal/api/control"
	"dfs/internal/backup/shipper"
	"dfs/internal/backup/store"
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/rpc"
)

func newBackup(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Keep every moment off site, in S3 or a directory",
		Long: `Upload the history of the cluster as it happens, compressed and encrypted, and bring it back: a whole
cluster with dfs backup restore, or some files with dfs backup get. To find them, use dfs backup mount.`,
		Example: `  dfs backup init s3://bucket/prefix --recipient age1...
  dfs backup status
  dfs backup get s3://bucket/prefix /home/ann --at -3d --identity key.txt --to rescued`,
		RunE: runGroup,
	}
	cmd.AddCommand(newBackupExclude(e), newBackupInclude(e))
	cmd.AddCommand(newBackupInit(e), newBackupSet(e), newBackupStatus(e), newBackupSync(e), newBackupStop(e),
		newBackupCancel(e), newBackupVerify(e), newBackupExpire(e), newBackupRestore(e), newBackupGet(e))
	cmd.AddCommand(newBackupSnapshots(e), newBackupMount(e))
	return cmd
}

const (
	backupDataUsage = "data directory of a node (default: the one mounted here)"
	endpointUsage   = "URL of an S3 server other than Amazon's (default: $AWS_ENDPOINT_URL)"
)

func addBackupSettings(cmd *cobra.Command, s *control.BackupSettings) {
	flags := cmd.Flags()
	flags.StringArrayVar(&s.Recipients, "recipient", nil, "public `key` of age that can read the backup; may be repeated")
	flags.Var((*durationFlag)(&s.Keep), "keep", "how long the backup keeps a moment at least, or forever")
	flags.Var((*durationFlag)(&s.Interval), "interval", "how often to upload the changes")
	flags.Var((*durationFlag)(&s.Renew), "renew", "make a full backup at least this often; 0 for only when it saves space")
	flags.Var((*durationFlag)(&s.Check), "check", "read each object back within this time; 0 to look only for missing ones")
	flags.Var((*sizeFlag)(&s.Limit), "limit", "bytes per second that the whole cluster may upload; 0 for no limit")
}

// asUsageError blames the command line for an error.
func asUsageError(cmd *cobra.Command, err error) error {
	if hint.Of(err) != "" {
		return usageError(hint.Of(err), "%v", err)
	}
	return usageError(cmd.CommandPath()+" --help", "%v", err)
}

func newBackupInit(e *env) *cobra.Command {
	var data string
	s := control.BackupSettings{Keep: 90 * 24 * time.Hour, Interval: time.Minute, Check: 30 * 24 * time.Hour}
	cmd := &cobra.Command{
		Use:   "init TARGET",
		Short: "Start a continuous backup",
		Long: `Start to upload the cluster's history to TARGET, and go on until dfs backup stop. TARGET is
s3://BUCKET/PREFIX, or a directory that is the same on all nodes. The first upload has all files with
the history that the cluster retains. After that the backup stays about a minute behind.

The backup is encrypted to public keys, so the cluster cannot read it. Make a key with
"age-keygen -o key.txt", and keep that file away from the cluster. Without it the backup is useless.

Every node uploads, with credentials of its own: those in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
when the node was started, in ~/.aws/credentials of its user, or of its instance role. dfs does not
store them. The command fails unless all running nodes can use the target.

Times are written like 90s, 30min, 24h, 7d or 4w.`,
		Example: `  dfs backup init s3://bucket/prefix --recipient age1...
  dfs backup init s3://bucket/prefix --recipient age1... --endpoint https://s3.example.org --limit 20MiB
  dfs backup init /mnt/nas/dfs --recipient age1... --keep 365d`,
		Args: needArgs("a target"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(s.Recipients) == 0 {
				return usageError("make a key with age-keygen -o key.txt, and pass the public key that it prints",
					"dfs backup init needs --recipient")
			}
			l, err := store.Parse(args[0], s.Endpoint)
			if err != nil {
				return asUsageError(cmd, err)
			}
			s.Target = l.Target
			s.Endpoint = l.Endpoint
			if err := shipper.CheckSettings(s); err != nil {
				return asUsageError(cmd, err)
			}
			if err := checkOutsideDFS(l); err != nil {
				return err
			}
			if _, err := askNode(cmd.Context(), e, data, control.InitBackup, s); err != nil {
				return err
			}
			e.say("started the backup to %s; to wait for the first full backup: dfs backup sync", l.Target)
			return nil
		},
	}
	addBackupSettings(cmd, &s)
	cmd.Flags().StringVar(&s.Endpoint, "endpoint", "", endpointUsage)
	cmd.Flags().StringVar(&data, "data", "", backupDataUsage)
	return cmd
}

// checkOutsideDFS refuses a directory within a mount of dfs. In the same cluster, each round would have to upload
// the one before, and the backup would be lost with the cluster.
func checkOutsideDFS(l store.Location) error {
	if !l.IsDir() {
		return nil
	}
	dir := l.Target
	for ; dir != "/"; dir = filepath.Dir(dir) {
		if resolved, err := filepath.EvalSymlinks(dir); err == nil {
			dir = resolved
			break
		}
	}
	mounts, _ := mountpoint.List() // without the list, nothing is known to be wrong
	for _, m := range mounts {
		if m.Type == mountpoint.Type && strings.HasPrefix(dir+"/", m.Path+"/") {
			return hint.Add(errs.New(errs.Invalid, "%s is within the dfs mount %s", l.Target, m.Path),
				"choose a directory on another filesystem")
		}
	}
	return nil
}

func newBackupSet(e *env) *cobra.Command {
	var data string
	var given control.BackupSettings
	var discard discardFlags
	cmd := &cobra.Command{
		Use:   "set",
		Short: "Change the settings of the backup",
		Long: `Change the settings of the backup. Those that are not given stay as they are.

--recipient replaces all recipients. Only the objects from now on are encrypted to a new one, so it
begins a full backup. Keep the old key until that is complete, and for the moments that only the older
chains have.`,
		Example: "  dfs backup set --limit 5MiB\n  dfs backup set --keep 365d",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			var change control.BackupChange
			changed := false
			for name, set := range map[string]func(){
				"recipient": func() { change.Recipients = given.Recipients },
				"keep":      func() { change.Keep = &given.Keep },
				"interval":  func() { change.Interval = &given.Interval },
				"renew":     func() { change.Renew = &given.Renew },
				"check":     func() { change.Check = &given.Check },
				"limit":     func() { change.Limit = &given.Limit },
			} {
				if cmd.Flags().Changed(name) {
					set()
					changed = true
				}
			}
			if !changed {
				return usageError("for example: "+firstExample(cmd),
					"dfs backup set needs --keep, --interval, --renew, --check, --limit or --recipient")
			}
			err := e.setBackup(cmd.Context(), data, change, discard)
			if errors.Is(err, errs.Invalid) {
				return asUsageError(cmd, err)
			}
			return err
		},
	}
	addBackupSettings(cmd, &given)
	discard.addTo(cmd)
	cmd.Flags().StringVar(&data, "data", "", backupDataUsage)
	return cmd
}

// setBackup changes the settings of the backup, or shows what the change would discard.
func (e *env) setBackup(ctx context.Context, data string, change control.BackupChange, flags discardFlags) error {
	addsRecipient := false
	effect, err := e.propose(ctx, flags, func(consent control.Consent) (control.Decision, string, error) {
		change.Consent = consent
		reply, err := askNode(ctx, e, data, control.SetBackup, change)
		s := reply.New
		addsRecipient = s.AddsRecipient(reply.Old)
		if err != nil || reply.Loss == "" {
			return reply.Decision, "", err
		}
		text := "would delete the moments in " + s.Target + " that are older than " + describe.Age(s.Keep) + "\n"
		return reply.Decision, text, nil
	})
	if err != nil {
		return err
	}
	if flags.dryRun {
		return e.printDryRun(effect, false)
	}
	if addsRecipient {
		e.say("began a full backup for the new key; keep the old one, which the earlier chains need")
	}
	return nil
}

// getBackup returns the state of the cluster's backup, and fails if there is none.
func (e *env) getBackup(ctx context.Context, data string) (*control.Backup, error) {
	return askNode(ctx, e, data, control.AwaitBackup, control.BackupSync{})
}

func newBackupSync(e *env) *cobra.Command {
	var data string
	var full bool
	cmd := &cobra.Command{
		Use:   "sync",
		Short: "Upload the latest changes now, and wait for that",
		Long: `Return when the backup has everything that was stored in the cluster before this command. It fails if
an upload does; the cluster keeps trying all the same.

--full uploads all files and their retained history anew, as a chain that needs none of the earlier
objects. The earlier chains stay until they expire. If the target has no room for both, the cluster
gives up the full backup and goes on with the current chain, as it does for dfs backup cancel.`,
		Example: "  dfs backup sync\n  dfs backup sync --full",
		Args:    needArgs(),
		RunE:    func(cmd *cobra.Command, _ []string) error { return e.syncBackup(cmd.Context(), data, full) },
	}
	cmd.Flags().BoolVar(&full, "full", false, "begin a new chain with a full backup")
	cmd.Flags().StringVar(&data, "data", "", backupDataUsage)
	return cmd
}

func (e *env) syncBackup(ctx context.Context, data string, full bool) error {
	want, err := askNode(ctx, e, data, control.SyncBackup, full)
	if err != nil {
		return err
	}
	bar := e.newProgress(inBytes, false)
	defer bar.clear()
	for {
		b, err := askNode(ctx, e, data, control.AwaitBackup, want)
		switch {
		case err != nil:
			return err
		case want.Reached(b) && b.Damaged:
			return hint.Add(errs.New(errs.Corrupt, "the backup is up to date, but damaged: %s", b.Damage),
				"upload everything anew with: dfs backup sync --full")
		case want.Reached(b):
			bar.clear()
			e.say("the backup has every moment up to %s", describe.Timestamp(b.Latest))
			return nil
		case full && b.GivenUp != nil && b.GivenUp.Began >= want.Chain:
			return errGivenUp(b.GivenUp)
		case b.Halted:
			return hint.Add(errs.New(errs.Exists, "%s", b.Error), "dfs backup stop, and then dfs backup init with another target")
		case b.Error != "":
			return hint.Add(errs.New(errs.IO, "%s", b.Error), "the cluster keeps trying; see: dfs backup status")
		case b.Full != nil:
			bar.set("full backup", b.Full.Copied, b.Full.Total+1)
		default:
			bar.set("uploading", b.Pending, 0)
		}
	}
}

func errGivenUp(g *control.BackupGivenUp) error {
	if !g.NoRoom {
		return errs.New(errs.Stale, "the full backup was cancelled; the current chain goes on")
	}
	return hint.Add(errs.New(errs.NoSpace, "the full backup does not fit, and was given up: %s", g.Error),
		"the current chain goes on; make room and try again, or do without: dfs backup cancel")
}

func newBackupCancel(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "cancel",
		Short: "Call off a full backup",
		Long: `Give up the full backup that is under way. The cluster deletes what that has uploaded, and goes on with
the current chain. The time for --renew counts anew.

If the cluster has given up a full backup by itself, because the target had no room, this command accepts
that, and dfs status no longer says degraded.`,
		Example: "  dfs backup cancel",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := askNode(cmd.Context(), e, data, control.CancelBackup, rpc.None{}); err != nil {
				return err
			}
			e.say("cancelled the full backup; the current chain goes on")
			b, err := e.getBackup(cmd.Context(), data)
			if err == nil && b.NeedsOldKey {
				e.say("warning: keep the old key; the new one can read nothing until: dfs backup sync --full")
			}
			return err
		},
	}
	cmd.Flags().StringVar(&data, "data", "", backupDataUsage)
	return cmd
}

func newBackupStop(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "stop",
		Short: "End the backup",
		Long: `Stop uploading, and forget the settings. The objects stay in the target, and no longer expire. A later
dfs backup init of this cluster may use the same target; it begins with a full backup.`,
		Example: "  dfs backup sync && dfs backup stop",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			b, err := e.getBackup(cmd.Context(), data)
			if err == nil {
				_, err = askNode(cmd.Context(), e, data, control.StopBackup, rpc.None{})
			}
			if err == nil {
				e.say("stopped the backup; its objects stay in %s", b.Target)
			}
			return err
		},
	}
	cmd.Flags().StringVar(&data, "data", "", backupDataUsage)
	return cmd
}
