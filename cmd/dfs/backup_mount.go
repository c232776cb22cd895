package main

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"time"

	"github.com/spf13/cobra"

	"dfs/fusefs"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/backupfs"
	"dfs/internal/cli/describe"
	"dfs/internal/host/memlimit"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
)

const (
	// backupMemory is the soft limit of dfs backup get and mount. With the code and the caches of the index, the process
	// then stays under 256 MiB.
	backupMemory = 160 << 20
	// backupInodes is how many inodes the kernel may cache within that limit.
	backupInodes = 24 << 10
)

// limitBackupMemory applies backupMemory. Within that limit the collector may be lazy: decoding thousands of objects
// makes much garbage, and keeps little.
func limitBackupMemory() {
	memlimit.Set(backupMemory, 0)
	debug.SetGCPercent(400)
}

func newBackupSnapshots(e *env) *cobra.Command {
	var f archiveFlags
	cmd := &cobra.Command{
		Use:   "snapshots TARGET",
		Short: "List the snapshots in a backup, including deleted ones",
		Long: `List every snapshot that the backup at TARGET has, the oldest first, including those that the cluster has
deleted or renamed since. That needs no cluster. Pass a name or a time to --at of get, mount or restore.

If a chain is damaged or has another key, the command lists the snapshots that it can read, and fails.`,
		Example: "  dfs backup snapshots s3://bucket/prefix --identity key.txt",
		Args:    needArgs("a target"),
		RunE: func(cmd *cobra.Command, args []string) error {
			r, err := e.openBackup(cmd, args, f)
			if err != nil {
				return err
			}
			if err := r.checkIdentity(cmd); err != nil {
				return err
			}
			found, err := r.Snapshots(cmd.Context())
			r.bar.clear()
			if err != nil && len(found) == 0 {
				return err
			}
			list := map[string]any{"snapshots": append([]archive.Snapshot{}, found...)}
			return cmp.Or(e.printAs(f.asJSON, list, describe.BackupSnapshots(found)), err)
		},
	}
	f.addTo(cmd)
	f.addIdentity(cmd)
	f.addFilters(cmd)
	return cmd
}

func newBackupMount(e *env) *cobra.Command {
	var f archiveFlags
	var at string
	var allowOther bool
	cmd := &cobra.Command{
		Use:   "mount TARGET DIR",
		Short: "Browse a backup and its history, with no cluster",
		Long: `Mount the backup at TARGET on DIR, read-only, and serve it until Ctrl-C or umount. DIR shows the latest
moment, or that of --at. The earlier ones are in @t=, @history and @snapshots, including those that the
cluster has discarded since, and dfs log and dfs diff search them. A mount shows one chain of the backup.

The command first reads all names and attributes into $TMPDIR, about 1 KiB for each file. It downloads
contents when a program reads them, and keeps up to 1 GiB of those there too. If an object is damaged or the
target does not answer, reading the affected files fails with EIO, and the command prints why.`,
		Example: `  dfs backup mount s3://bucket/prefix /mnt/backup --identity key.txt
  dfs backup mount /mnt/nas/dfs /mnt/backup --identity key.txt --at -60d`,
		Args: needArgs("a target", "a mount point"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			r, err := e.openBackup(cmd, args, f)
			if err != nil {
				return err
			}
			defer r.bar.clear()
			cfg, err := backupMountConfig(r, args[1])
			if err != nil {
				return err
			}
			cfg.AllowOther = allowOther
			limitBackupMemory()
			im, err := e.loadBackup(cmd, r, at)
			if err != nil {
				return err
			}
			defer func() { err = errors.Join(err, im.Close()) }()
			view, err := im.View(cmd.Context())
			if err != nil {
				return err
			}
			defer view.Close()
			r.bar.clear()
			return e.serveBackup(cmd.Context(), view, cfg)
		},
	}
	f.addIdentity(cmd)
	f.addFilters(cmd)
	cmd.Flags().StringVar(&f.endpoint, "endpoint", "", endpointUsage)
	cmd.Flags().StringVar(&at, "at", "", backupAtUsage)
	cmd.Flags().BoolVar(&allowOther, "allow-other", false, "let other users in, as far as the permissions of the files do")
	return cmd
}

// backupMountConfig checks a mount point before the metadata is read, which may take minutes.
func backupMountConfig(r *backupReader, dir string) (fusefs.Config, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return fusefs.Config{}, errs.Wrap(errs.Invalid, err, "mount point")
	}
	cfg := fusefs.Config{
		MountPoint: dir, Source: "dfs-backup:" + dir, ReadOnly: true, NoAtime: true, Standalone: true,
		Cache: time.Hour, MaxInodes: backupInodes, Watchdog: true,
	}
	if err := errors.Join(mountpoint.CheckFUSE("/dev/fuse"), mountpoint.Check(dir, cfg.Source)); err != nil {
		return cfg, err
	}
	point, _ := os.Stat(dir) // a dead mount has none
	for _, needed := range []string{r.Store.Location().Target, os.TempDir()} {
		if point != nil && isAtOrBelow(needed, point) {
			return cfg, hint.Add(errs.New(errs.Invalid, "a mount on %s would hide %s, which it needs", dir, needed),
				"choose an empty directory")
		}
	}
	return cfg, nil
}

// isAtOrBelow reports whether a path exists, and is in the tree of a directory.
func isAtOrBelow(path string, dir os.FileInfo) bool {
	path, err := filepath.EvalSymlinks(path)
	for ; err == nil && path != filepath.Dir(path); path = filepath.Dir(path) {
		if info, err := os.Stat(path); err == nil && os.SameFile(info, dir) {
			return true
		}
	}
	return false
}

// serveBackup mounts a view, and serves it until it is unmounted or ctx ends.
func (e *env) serveBackup(ctx context.Context, view *archive.View, cfg fusefs.Config) error {
	store, err := backupfs.New(view)
	if err != nil {
		return err
	}
	defer store.Close()
	cfg.Store = store
	cfg.StoreErr = view.Index.Err
	cfg.Logger = slog.New(slog.NewTextHandler(e.stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	outliveTerminal()
	server, err := fusefs.Mount(cfg)
	if err != nil {
		return err
	}
	if n := len(view.Earlier); n > 0 {
		e.say("the history that the cluster had discarded before this chain is in earlier ones, such as --chain %v",
			view.Earlier[n-1])
	}
	e.say("%s is mounted, as of %s; end it with Ctrl-C or umount", cfg.MountPoint, describe.Timestamp(view.At))
	for {
		select {
		case <-server.Done():
			return server.Wait()
		case <-ctx.Done():
			defer server.Disconnect() // the index closes next
			return server.Shutdown(false)
		case <-time.After(time.Second): // a kernel before 6.18 cannot be asked to give up inodes
			st := server.Stats()
			memlimit.Set(backupMemory, max(st.Nodes+st.Past-backupInodes, 0)+st.Handles)
		}
	}
}
